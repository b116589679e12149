//go:build medium || long

package main

// This file stands in for Kubernetes. It runs the containers of the manifests as processes, with their own arguments
// and variables. Only their folders and addresses are moved.

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"tidemark/cmd/tidemark-csi/internal/kubemock"
	"tidemark/internal/device"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/volume"
)

// cluster is an installation of the manifests.
type cluster struct {
	t         *testing.T
	manifests manifests
	settings  map[string]string // the config map
	root      string
	api       *kubemock.Server
	addresses map[string]string // on loopback, by pod and port
	alone     bool              // the site has one node
	site      []*process

	controller *process
	csi.ControllerClient
}

// install starts a site of one or three nodes, the job that sets it up, and the driver's controller.
func install(t *testing.T, site string, nodes int) *cluster {
	t.Helper()
	tier.Medium(t)
	root, err := os.MkdirTemp("", "csi")
	must(t, err)
	t.Cleanup(func() { os.RemoveAll(root) })
	c := &cluster{t: t, manifests: readManifests(t), settings: map[string]string{}, root: root, api: kubemock.Start(t), addresses: map[string]string{}, alone: nodes == 1}
	for _, literal := range c.manifests.ConfigMapGenerator[0].Literals {
		name, value, _ := strings.Cut(literal, "=")
		c.settings[name] = value
	}
	c.settings["SITE"] = site
	job := c.setup()
	for i := range nodes {
		pod := fmt.Sprint("tidemark-", i)
		c.site = append(c.site, c.run("StatefulSet", "tidemark", "site", pod, pod, "--nats-listen=127.0.0.1:0", "--nbd=127.0.0.1:0"))
	}
	job.await()
	for _, p := range c.site {
		p.awaitReady()
	}
	c.controller = c.run("Deployment", "tidemark-controller", "driver", "controller", "controller")
	c.ControllerClient = csi.NewControllerClient(c.controller.dial())
	return c
}

func (c *cluster) setup() *process {
	return c.run("Job", "tidemark-setup", "setup", "setup", "tidemark-0")
}

// operator runs a command of tidemark with the operator's key.
func (c *cluster) operator(args ...string) (string, error) {
	args = append(args, "--nats-url", "tls://"+c.address("tidemark-0", "4222"), "--creds", c.root+"/data-tidemark-0/site/operator.nk")
	out, err := exec.Command(*tidemark, args...).CombinedOutput()
	if err != nil {
		err = fmt.Errorf("%q: %w: %s", args, err, out)
	}
	return string(out), err
}

func (c *cluster) mustOperator(line string) string {
	c.t.Helper()
	out, err := c.operator(strings.Fields(line)...)
	must(c.t, err)
	return out
}

func (c *cluster) address(pod, port string) string {
	if c.addresses[pod+":"+port] == "" {
		c.addresses[pod+":"+port] = sitetest.FreeAddress(c.t)
	}
	return c.addresses[pod+":"+port]
}

var (
	variable = regexp.MustCompile(`\$\((\w+)\)`)
	// podAddress matches a node of the site by one of the two names of its service, or a pod's own address.
	podAddress = regexp.MustCompile(`(?:(tidemark-\d)\.tidemark(?:\.tidemark\.svc)?|0\.0\.0\.0|\[pod-ip\]):(\d+)`)
	// anyHost matches the hosts in URLs and in HOST:PORT.
	anyHost = regexp.MustCompile(`//[^:/,]+|[^=/,]+:\d+`)
	podPath = regexp.MustCompile(`^(--[a-z-]+=(?:unix:)?)(/.*)`)
)

// run starts a container of a pod at a node, once the secrets that it mounts exist.
func (c *cluster) run(kind, workload, name, pod, node string, more ...string) *process {
	t := c.t
	t.Helper()
	o := c.manifests.find(t, kind, workload)
	p := &process{t: t, spec: o.container(t, name), log: sitetest.NewLog(t, name+"-"+pod), env: []string{"PATH=" + os.Getenv("PATH") + ":/usr/sbin:/sbin"}}
	values := map[string]string{}
	for name, value := range c.settings {
		if len(p.spec.EnvFrom) > 0 && p.spec.EnvFrom[0].ConfigMapRef.Name == c.manifests.ConfigMapGenerator[0].Name {
			values[name] = value
		}
	}
	for _, e := range p.spec.Env {
		values[e.Name] = map[string]string{"metadata.name": pod, "spec.nodeName": node, "status.podIP": "pod-ip"}[e.ValueFrom.FieldRef.FieldPath]
	}
	for name, value := range values {
		p.env = append(p.env, name+"="+value)
	}
	folders := map[string]string{}
	for _, m := range p.spec.Mounts {
		folders[m.Path] = c.folderOf(o.volume(t, m.Name, pod), pod, node)
	}
	p.spec.Args = slices.Clone(p.spec.Args)
	for i, arg := range p.spec.Args {
		arg = variable.ReplaceAllStringFunc(arg, func(v string) string {
			if values[v[2:len(v)-1]] == "" {
				t.Fatalf("%s of %s has no variable %s", name, workload, v)
			}
			return values[v[2:len(v)-1]]
		})
		p.spec.Args[i] = c.move(arg, pod, folders)
	}
	p.spec.Args = append(slices.DeleteFunc(p.spec.Args, func(arg string) bool { return c.alone && strings.HasPrefix(arg, "--cluster-") }), more...)
	p.program = *tidemark
	if p.spec.Image == "tidemark-csi" {
		p.program, p.env = os.Args[0], append(p.env, roleVariable+"=driver")
		p.spec.Args = append(p.spec.Args, "--service-account="+c.api.Account)
	}
	p.start()
	t.Cleanup(p.kill)
	return p
}

// move replaces the addresses and the path in an argument by those of the test.
func (c *cluster) move(arg, pod string, folders map[string]string) string {
	if m := podPath.FindStringSubmatch(arg); m != nil {
		for inside, outside := range folders {
			if rest, ok := strings.CutPrefix(m[2]+"/", inside+"/"); ok {
				return m[1] + filepath.Join(outside, rest)
			}
		}
		c.t.Fatalf("%s is on no volume of %s", arg, pod)
	}
	arg = strings.Replace(arg, "https://kubernetes.default.svc", c.api.URL, 1)
	arg = podAddress.ReplaceAllStringFunc(arg, func(address string) string {
		m := podAddress.FindStringSubmatch(address)
		if m[1] == "" {
			return c.address(pod, m[2])
		}
		return c.address(m[1], m[2])
	})
	for _, host := range anyHost.FindAllString(arg, -1) {
		if !strings.Contains(host, "127.0.0.1") {
			c.t.Fatalf("%s has an address that no pod has", arg)
		}
	}
	return arg
}

func (c *cluster) folderOf(v podVolume, pod, node string) string {
	folder := filepath.Join(c.root, pod, v.Name)
	switch {
	case v.HostPath.Path != "":
		folder = filepath.Join(c.root, node, strings.ReplaceAll(v.HostPath.Path, "/", "_"))
	case v.Claim.Name != "":
		folder = filepath.Join(c.root, v.Claim.Name)
	}
	must(c.t, os.MkdirAll(folder, 0o700))
	if v.Secret.Name != "" {
		sitetest.Eventually(c.t, "there is a secret "+v.Secret.Name, func() bool { return c.api.Secret(v.Secret.Name) != nil })
		for name, text := range c.api.Secret(v.Secret.Name) {
			if _, err := os.Stat(filepath.Join(folder, name)); err != nil { // another container of the pod may be reading it
				must(c.t, os.WriteFile(filepath.Join(folder, name), []byte(text), 0o644))
			}
		}
	}
	return folder
}

// process is a running container.
type process struct {
	t       *testing.T
	spec    container // with the arguments that it runs with
	program string
	env     []string
	log     *sitetest.Log

	cmd   *exec.Cmd
	out   *sitetest.Log
	ended chan struct{}
}

func (p *process) start() {
	p.t.Helper()
	cmd, ended := exec.Command(p.program, p.spec.Args...), make(chan struct{})
	p.cmd, p.out, p.ended = cmd, &sitetest.Log{}, ended
	cmd.Env, cmd.Stdout, cmd.Stderr, cmd.SysProcAttr = p.env, p.out, p.log, &syscall.SysProcAttr{Setpgid: true}
	must(p.t, cmd.Start())
	go func() {
		defer close(ended)
		cmd.Wait()
	}()
}

func (p *process) running() bool {
	select {
	case <-p.ended:
		return false
	default:
		return true
	}
}

// kill ends the process together with the tools that it runs, as the end of a container does.
func (p *process) kill() {
	if p.running() {
		syscall.Kill(-p.cmd.Process.Pid, syscall.SIGKILL)
		<-p.ended
	}
}

func (p *process) restart() {
	p.t.Helper()
	p.kill()
	p.start()
	p.awaitReady()
}

// await waits for a successful end.
func (p *process) await() {
	p.t.Helper()
	sitetest.Eventually(p.t, p.spec.Name+" ends", func() bool { return !p.running() })
	if !p.cmd.ProcessState.Success() {
		p.t.Fatalf("%s: %s", p.cmd, p.cmd.ProcessState)
	}
}

// awaitReady waits for the ready line, and until those probes pass that the process answers itself.
func (p *process) awaitReady() {
	p.t.Helper()
	sitetest.Eventually(p.t, p.spec.Name+" is ready", func() bool {
		if !p.running() {
			p.t.Fatalf("%s: %s", p.cmd, p.cmd.ProcessState)
		}
		return strings.HasPrefix(p.out.String(), "ready ")
	})
	address := p.spec.flag("--http")
	if address == "" {
		return
	}
	for _, probe := range []probe{p.spec.Startup, p.spec.Liveness, p.spec.Readiness} {
		sitetest.Eventually(p.t, p.spec.Name+" answers "+probe.Get.Path, func() bool {
			resp, err := http.Get("http://" + address + probe.Get.Path)
			return err == nil && resp.Body.Close() == nil && resp.StatusCode == http.StatusOK
		})
	}
}

// dial connects to a driver. Calls wait while that restarts, and fail the test's wait before the test itself times out.
func (p *process) dial() *grpc.ClientConn {
	p.t.Helper()
	p.awaitReady()
	conn, err := grpc.NewClient("unix:"+p.spec.flag("--socket"), grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithDisableRetry(),
		grpc.WithUnaryInterceptor(func(ctx context.Context, method string, req, reply any, conn *grpc.ClientConn, call grpc.UnaryInvoker, _ ...grpc.CallOption) error {
			ctx, cancel := context.WithTimeout(ctx, sitetest.WaitTimeout)
			defer cancel()
			conn.ResetConnectBackoff()
			return call(ctx, method, req, reply, conn, grpc.WaitForReady(true))
		}))
	must(p.t, err)
	p.t.Cleanup(func() { conn.Close() })
	return conn
}

// node is a node of the cluster that runs pods.
type node struct {
	csi.NodeClient
	t               *testing.T
	name            string
	kubelet         string // the folder of its mounts
	tools           string // a folder that comes first in the driver's PATH
	gateway, driver *process
	devices         device.Remote
}

// addNode starts the pods of the two daemon sets at a new node.
func (c *cluster) addNode(name string) *node {
	t := c.t
	t.Helper()
	needMounts(t)
	c.api.SetNode(name)
	n := &node{t: t, name: name, kubelet: filepath.Join(c.root, name, "pods and plugins"), tools: filepath.Join(c.root, name, "tools")}
	n.gateway = c.run("DaemonSet", "tidemark-gateway", "gateway", "gateway-"+name, name)
	devices := c.run("DaemonSet", "tidemark-gateway", "devices", "gateway-"+name, name, "--driver="+*deviceDriver)
	n.driver = c.run("DaemonSet", "tidemark-node", "driver", "node-"+name, name)
	n.driver.env[0] = strings.Replace(n.driver.env[0], "PATH=", "PATH="+n.tools+":", 1) // from its next start on
	n.gateway.awaitReady()
	devices.awaitReady()
	n.NodeClient, n.devices = csi.NewNodeClient(n.driver.dial()), device.Remote{Socket: devices.spec.flag("--socket")}
	must(t, errors.Join(os.Mkdir(n.tools, 0o700), os.Mkdir(n.kubelet, 0o700)))
	t.Cleanup(n.release)
	return n
}

// release removes the mounts and devices that a test has left.
func (n *node) release() {
	n.driver.kill()
	mounts, err := volume.ReadMounts("self")
	for _, m := range slices.Backward(mounts) {
		if strings.HasPrefix(m.Target, n.kubelet) {
			err = errors.Join(err, volume.Unmount(m.Target))
		}
	}
	if err == nil { // it unmounts the copies in the mount namespaces of other tests
		err = os.RemoveAll(n.kubelet)
	}
	ctx, cancel := context.WithTimeout(context.Background(), sitetest.WaitTimeout)
	defer cancel()
	devices, listErr := n.devices.List(ctx)
	for _, d := range devices {
		err = errors.Join(err, n.devices.Unmap(ctx, d.Image))
	}
	if err := errors.Join(err, listErr); err != nil {
		n.t.Errorf("release node %s: %v", n.name, err)
	}
}

func needMounts(t *testing.T) {
	t.Helper()
	tier.Medium(t)
	if os.Geteuid() != 0 {
		tier.Missing(t, "only root may mount")
	}
	files := []string{"/sbin/mkfs.ext4", "/sbin/mkfs.xfs"}
	if *deviceDriver == string(device.FUSE) {
		files = append(files, "/dev/fuse", "/dev/loop-control")
	}
	for _, file := range files {
		if _, err := os.Stat(file); err != nil {
			tier.Missing(t, err.Error())
		}
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
