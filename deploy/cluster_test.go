package deploy_test

import (
	"context"
	"crypto/rand"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/nbd/nbdclient"
)

// TestNodeUnitsFormASite runs three times what the unit of a node runs, with its folders and ports moved.
// With the manual's variables, another host reaches each of them.
func TestNodeUnitsFormASite(t *testing.T) {
	tier.Medium(t)
	m := newMachine(t)
	m.follow("Install")
	m.follow("A site of three hosts")
	routes := []string{sitetest.FreeAddress(t), sitetest.FreeAddress(t), sitetest.FreeAddress(t)}
	u := units(t)["tidemark-node@.service"]
	_, secret, _ := strings.Cut(strings.ReplaceAll(u.Get("Service", "LoadCredential"), "%i", "east"), ":")
	credentials := t.TempDir()
	if err := os.Link(m.root+secret, filepath.Join(credentials, "cluster.secret")); err != nil {
		t.Fatal(err)
	}
	if variables, err := os.ReadFile(m.root + "/etc/tidemark/east.env"); err != nil || !strings.Contains(string(variables), "TIDEMARK_LISTEN=n1.") {
		t.Errorf("the node listens on loopback (%v):\n%s", err, variables)
	}
	var nodes []*run
	folders := []string{t.TempDir(), t.TempDir(), t.TempDir()}
	for i, node := range []string{"n1", "n2", "n3"} {
		words, err := u.Command(map[string]string{"i": "east", "d": credentials}, map[string]string{
			"TIDEMARK_CLUSTER_LISTEN": routes[i], "TIDEMARK_CLUSTER_JOIN": strings.Join(routes, ","),
			"TIDEMARK_FLAGS": "--nats-listen 127.0.0.1:0 --nbd 127.0.0.1:0 --http 127.0.0.1:0 --node " + node,
		})
		if err != nil {
			t.Fatal(err)
		}
		words[slices.Index(words, "--data")+1] = folders[i]
		cmd := exec.Command(program(t), words[1:]...)
		cmd.Env = append(os.Environ(), "TIDEMARK_LISTEN=127.0.0.1:0")
		nodes = append(nodes, start(t, cmd))
	}
	for _, node := range nodes {
		ready := node.awaitReady(t)
		if got := valueOf(ready, "site"); got != "east" {
			t.Errorf("the site is %q", got)
		}
		sitetest.Eventually(t, "the first node's key works at "+valueOf(ready, "listen"), func() bool {
			key := filepath.Join(folders[0], "operator.nk")
			return exec.CommandContext(bounded(t), program(t), "pool", "list", "--nats-url", valueOf(ready, "listen"), "--creds", key).Run() == nil
		})
	}
	nodes[0].stop(t)
}

// TestComposedClusterTakesOver starts the compose file as the manual says, and kills the container that is written to.
func TestComposedClusterTakesOver(t *testing.T) {
	tier.Long(t)
	if exec.Command("docker", "info").Run() != nil || os.Geteuid() != 0 {
		t.Skip("SKIPPED: it takes root and a Docker engine; TestNemesis in e2e runs three nodes in network namespaces")
	}
	project := "tidemark-" + strings.ToLower(rand.Text()[:8])
	buildImage(t, project)
	m := newMachine(t)
	if err := os.Remove(filepath.Join(m.bin, "chown")); err != nil { // the real one
		t.Fatal(err)
	}
	m.follow("Three nodes in containers")
	folder := filepath.Join(m.repository, "deploy/compose")
	compose := func(words ...string) (string, error) {
		command := []string{"docker", "compose"}
		if _, err := exec.LookPath("docker-compose"); err == nil {
			command = []string{"docker-compose"}
		}
		ctx, cancel := context.WithTimeout(context.Background(), sitetest.WaitTimeout)
		defer cancel()
		cmd := exec.CommandContext(ctx, command[0], slices.Concat(command[1:], []string{"-p", project, "-f", "cluster.yaml"}, words)...)
		cmd.Dir, cmd.Env = folder, append(os.Environ(), "TIDEMARK_SITE=east", "TIDEMARK_IMAGE="+project)
		return output(t, cmd)
	}
	t.Cleanup(func() {
		if logs, _ := compose("logs", "--tail", "30"); t.Failed() {
			t.Log(logs)
		}
		_, _ = compose("down", "--timeout", "0") // best effort
	})
	if out, err := compose("up", "--detach", "--no-build"); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	for _, command := range []string{"pool create vms", "image create vms/db/disk --size 8MiB"} {
		sitetest.Eventually(t, command, func() bool {
			_, err := compose(append([]string{"exec", "-T", "n1", "/tidemark"}, strings.Fields(command)...)...)
			return err == nil
		})
	}
	sitetest.Eventually(t, "the directory has three masters by default", func() bool {
		out, err := compose("exec", "-T", "n1", "/tidemark", "cluster", "set", "vms/db", "--wait")
		return err == nil && strings.Contains(out, "3, with a quorum of 2")
	})
	written, read := []byte("acknowledged"), make([]byte, len("acknowledged"))
	first := atOwner(t, folder, func(ctx context.Context, c *nbdclient.Conn) error { return c.WriteAt(ctx, written, 0, false) })
	if out, err := compose("kill", first); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	second := atOwner(t, folder, func(ctx context.Context, c *nbdclient.Conn) error { return c.ReadAt(ctx, read, 0) })
	if second == first || !slices.Equal(read, written) {
		t.Errorf("%s took %q, and %s has %q", first, written, second, read)
	}
}

// buildImage builds the last stage of the Containerfile around the program; nothing is pulled.
func buildImage(t *testing.T, tag string) {
	t.Helper()
	recipe, err := os.ReadFile(containerfile)
	if err != nil {
		t.Fatal(err)
	}
	_, last, _ := strings.Cut(string(recipe), "\nFROM scratch\n")
	cmd := exec.CommandContext(bounded(t), "sh", "-euc", `mkdir -p out/data etc/ssl/certs; : >etc/ssl/certs/ca-certificates.crt
cp "$0" out/tidemark; cat >Dockerfile; docker build --quiet --tag "$1" .`, program(t), tag)
	cmd.Dir, cmd.Stdin = t.TempDir(), strings.NewReader("FROM scratch AS build\nCOPY . /\nFROM scratch\n"+last)
	if out, err := output(t, cmd); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	t.Cleanup(func() { _ = exec.Command("docker", "rmi", tag).Run() }) // best effort
}

// atOwner does something at the node that serves the image for writing, and returns its name.
func atOwner(t *testing.T, folder string, do func(context.Context, *nbdclient.Conn) error) (node string) {
	t.Helper()
	t.Chdir(filepath.Join(folder, "data/run")) // the whole path may be too long for a socket
	sitetest.Eventually(t, "a node serves the image for writing", func() bool {
		node = map[string]string{"": "n1", "n1": "n2", "n2": "n3", "n3": "n1"}[node]
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		conn, err := nbdclient.Dial(ctx, "unix", node, "vms/db/disk")
		if err != nil {
			return false
		}
		defer func() { _ = conn.Close(ctx) }() // nothing is promised
		return !conn.ReadOnly() && do(ctx, conn) == nil
	})
	return node
}
