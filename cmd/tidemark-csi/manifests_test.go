package main

import (
	"errors"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"tidemark/cmd/tidemark-csi/internal/driver"
)

const manifestsFolder = "../../deploy/kubernetes"

// manifests is what the kustomization installs, as far as the tests read it.
type manifests struct {
	Namespace          string
	Resources          []string
	Images             []struct{ Name string }
	ConfigMapGenerator []struct {
		Name     string
		Literals []string
	} `yaml:"configMapGenerator"`
	objects []object
}

type labels = map[string]string

type object struct {
	Kind                string
	Metadata            struct{ Name string }
	Provisioner, Driver string
	Parameters          map[string]string
	RoleRef             struct{ Kind, Name string } `yaml:"roleRef"`
	Subjects            []struct{ Name, Namespace string }
	Rules               []struct{ Resources, Verbs []string }
	Spec                struct {
		Replicas       int
		MaxUnavailable int                   `yaml:"maxUnavailable"`
		AttachRequired *bool                 `yaml:"attachRequired"`
		FSGroupPolicy  string                `yaml:"fsGroupPolicy"`
		UpdateStrategy struct{ Type string } `yaml:"updateStrategy"`
		Selector       struct {
			MatchLabels labels `yaml:"matchLabels"`
			Plain       labels `yaml:",inline"` // of a service
		}
		Template struct {
			Metadata struct{ Labels labels }
			Spec     podSpec
		}
		Claims []struct{ Metadata struct{ Name string } } `yaml:"volumeClaimTemplates"`
	}
}

type podSpec struct {
	Account    string `yaml:"serviceAccountName"`
	Containers []container
	Volumes    []podVolume
}

type podVolume struct {
	Name     string
	HostPath struct{ Path string } `yaml:"hostPath"`
	Secret   struct {
		Name string `yaml:"secretName"`
	}
	Claim struct {
		Name string `yaml:"claimName"`
	} `yaml:"persistentVolumeClaim"`
}

type container struct {
	Name, Image string
	Args        []string
	EnvFrom     []struct {
		ConfigMapRef struct{ Name string } `yaml:"configMapRef"`
	} `yaml:"envFrom"`
	Env []struct {
		Name      string
		ValueFrom struct {
			FieldRef struct {
				FieldPath string `yaml:"fieldPath"`
			} `yaml:"fieldRef"`
		} `yaml:"valueFrom"`
	}
	Startup   probe `yaml:"startupProbe"`
	Liveness  probe `yaml:"livenessProbe"`
	Readiness probe `yaml:"readinessProbe"`
	Resources struct{ Limits struct{ Memory string } }
	Security  struct{ Privileged bool } `yaml:"securityContext"`
	Mounts    []struct {
		Name        string
		Path        string `yaml:"mountPath"`
		Propagation string `yaml:"mountPropagation"`
	} `yaml:"volumeMounts"`
}

type probe struct {
	Get struct{ Path, Port string } `yaml:"httpGet"`
}

func decodeAll[T any](t *testing.T, name string) (all []T) {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(manifestsFolder, name))
	if err != nil {
		t.Fatal(err)
	}
	for decoder := yaml.NewDecoder(strings.NewReader(string(text))); ; {
		var one T
		if err := decoder.Decode(&one); errors.Is(err, io.EOF) {
			return all
		} else if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		all = append(all, one)
	}
}

func readManifests(t *testing.T) manifests {
	t.Helper()
	m := decodeAll[manifests](t, "kustomization.yaml")[0]
	for _, name := range m.Resources {
		m.objects = append(m.objects, decodeAll[object](t, name)...)
	}
	return m
}

func (m manifests) find(t *testing.T, kind, name string) object {
	t.Helper()
	i := slices.IndexFunc(m.objects, func(o object) bool { return o.Kind == kind && o.Metadata.Name == name })
	if i < 0 {
		t.Fatalf("there is no %s %s", kind, name)
	}
	return m.objects[i]
}

// volume returns the volume that a container's mount names. pod is the name that a stateful set has given to the pod.
func (o object) volume(t *testing.T, name, pod string) (v podVolume) {
	t.Helper()
	for _, v := range o.Spec.Template.Spec.Volumes {
		if v.Name == name {
			return v
		}
	}
	if len(o.Spec.Claims) == 0 || o.Spec.Claims[0].Metadata.Name != name {
		t.Fatalf("%s has no volume %s", o.Metadata.Name, name)
	}
	v.Claim.Name = name + "-" + pod
	return v
}

func (o object) container(t *testing.T, name string) container {
	t.Helper()
	all := o.Spec.Template.Spec.Containers
	i := slices.IndexFunc(all, func(c container) bool { return c.Name == name })
	if i < 0 {
		t.Fatalf("%s has no container %s", o.Metadata.Name, name)
	}
	return all[i]
}

func (c container) flag(name string) string {
	for _, arg := range c.Args {
		if value, ok := strings.CutPrefix(arg, name+"="); ok {
			return value
		}
	}
	return ""
}

// TestManifestsAreComplete: every name that an object uses is that of something which is installed.
func TestManifestsAreComplete(t *testing.T) {
	m := readManifests(t)
	if files, _ := filepath.Glob(manifestsFolder + "/*.yaml"); len(files) != len(m.Resources)+1 {
		t.Errorf("of %q, only %q are installed", files, m.Resources)
	}
	m.find(t, "Namespace", m.Namespace)
	site := m.find(t, "StatefulSet", "tidemark")
	for _, o := range m.objects {
		pod := o.Spec.Template
		switch selector := o.Spec.Selector; o.Kind {
		case "RoleBinding", "ClusterRoleBinding":
			m.find(t, o.RoleRef.Kind, o.RoleRef.Name)
			if m.find(t, "ServiceAccount", o.Subjects[0].Name); o.Subjects[0].Namespace != m.Namespace {
				t.Errorf("%s binds %v", o.Metadata.Name, o.Subjects)
			}
		case "Service", "PodDisruptionBudget":
			if want := site.Spec.Template.Metadata.Labels; !maps.Equal(selector.Plain, want) && !maps.Equal(selector.MatchLabels, want) {
				t.Errorf("the %s selects %v", o.Kind, selector)
			}
		case "StatefulSet", "DaemonSet", "Deployment":
			if !maps.Equal(selector.MatchLabels, pod.Metadata.Labels) {
				t.Errorf("%s selects %v", o.Metadata.Name, selector)
			}
		}
		if pod.Spec.Account != "" {
			m.find(t, "ServiceAccount", pod.Spec.Account)
		}
		for _, c := range pod.Spec.Containers {
			if strings.ContainsAny(c.Image, "/:") || !slices.Contains(m.Images, struct{ Name string }{c.Image}) {
				t.Errorf("the image %s is not a bare name in the kustomization's list", c.Image)
			}
			if (c.Resources.Limits.Memory == "") != (c.Name == "devices") {
				t.Errorf("%s of %s has the limit %q", c.Name, o.Metadata.Name, c.Resources.Limits.Memory)
			}
			for _, mount := range c.Mounts {
				o.volume(t, mount.Name, "")
			}
		}
	}
}

// TestManifestsFitTheDriver checks what Kubernetes must know of the driver, and what the sidecars must share with it.
func TestManifestsFitTheDriver(t *testing.T) {
	m := readManifests(t)
	if spec := m.find(t, "CSIDriver", driver.Name).Spec; spec.AttachRequired == nil || *spec.AttachRequired || spec.FSGroupPolicy != "File" {
		t.Errorf("attachRequired is %v, and fsGroupPolicy %q", spec.AttachRequired, spec.FSGroupPolicy)
	}
	if a, b := m.find(t, "StorageClass", "tidemark").Provisioner, m.find(t, "VolumeSnapshotClass", "tidemark").Driver; a != driver.Name || b != driver.Name {
		t.Errorf("the classes name the drivers %s and %s", a, b)
	}
	node, controller := m.find(t, "DaemonSet", "tidemark-node"), m.find(t, "Deployment", "tidemark-controller")
	for _, o := range []object{node, controller} {
		own := o.container(t, "driver")
		for _, c := range o.Spec.Template.Spec.Containers[1:] {
			if c.flag("--csi-address") != own.flag("--socket") || c.Mounts[0] != own.Mounts[0] {
				t.Errorf("%s of %s does not reach the driver's socket", c.Name, o.Metadata.Name)
			}
		}
		if at := o.container(t, "probe").flag("--http-endpoint"); at != ":"+own.Liveness.Get.Port {
			t.Errorf("%s is probed at port %s, and answers at %s", o.Metadata.Name, own.Liveness.Get.Port, at)
		}
		rule := m.find(t, "ClusterRole", o.Spec.Template.Spec.Account).Rules[0]
		if !slices.Contains(rule.Resources, "nodes") || !slices.Contains(rule.Verbs, "get") {
			t.Errorf("%s may not ask for nodes: %v", o.Metadata.Name, rule)
		}
	}
	if got, want := node.container(t, "registrar").flag("--kubelet-registration-path"), node.volume(t, "socket", "").HostPath.Path+"/csi.sock"; got != want {
		t.Errorf("the kubelet is sent to %s, and the socket is %s", got, want)
	}
	if c := node.container(t, "driver"); !c.Security.Privileged || c.Mounts[1].Path != node.volume(t, "kubelet", "").HostPath.Path || c.Mounts[1].Propagation != "Bidirectional" {
		t.Errorf("the driver's mounts do not reach the kubelet: %+v", c.Mounts[1])
	}
}

// TestManifestsKeepTheDataPath: Kubernetes stops no helper of a device by itself, and at most one node of the site.
func TestManifestsKeepTheDataPath(t *testing.T) {
	m := readManifests(t)
	gateway := m.find(t, "DaemonSet", "tidemark-gateway")
	if devices := gateway.container(t, "devices"); gateway.Spec.UpdateStrategy.Type != "OnDelete" || devices.Liveness != (probe{}) {
		t.Errorf("the helpers are updated by %q, and probed by %v", gateway.Spec.UpdateStrategy.Type, devices.Liveness)
	}
	if nodes, down := m.find(t, "StatefulSet", "tidemark").Spec.Replicas, m.find(t, "PodDisruptionBudget", "tidemark").Spec.MaxUnavailable; nodes != 3 || down != 1 {
		t.Errorf("%d of %d nodes may be down", down, nodes)
	}
}
