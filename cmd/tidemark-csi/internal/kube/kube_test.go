package kube_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tidemark/cmd/tidemark-csi/internal/kube"
	"tidemark/cmd/tidemark-csi/internal/kubemock"
)

func clientOf(t *testing.T, address, account string) *kube.Client {
	t.Helper()
	c, err := kube.New(address, account)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

func TestNodeIsGone(t *testing.T) {
	api := kubemock.Start(t, "ready")
	api.SetNode("silent.example", "node.kubernetes.io/unreachable")
	api.SetNode("off", "node.kubernetes.io/unreachable", kube.OutOfService)
	c := clientOf(t, api.URL, api.Account)
	for node, want := range map[string]bool{"ready": false, "silent.example": false, "off": true, "deleted": true} {
		if gone, err := c.NodeIsGone(t.Context(), node); gone != want || err != nil {
			t.Errorf("node %s: gone is %v (%v)", node, gone, err)
		}
	}
}

// TestDoubtIsNoProof: a volume moves on this answer, so nothing but the API server's word may give it.
func TestDoubtIsNoProof(t *testing.T) {
	api := kubemock.Start(t)
	refused := func(c *kube.Client, node, why string) {
		t.Helper()
		if gone, err := c.NodeIsGone(t.Context(), node); gone || err == nil || !strings.Contains(err.Error(), why) {
			t.Errorf("node %q: gone is %v (%v), want an error with %q", node, gone, err, why)
		}
	}
	refused(clientOf(t, api.URL+"/elsewhere", api.Account), "n1", "404")
	c := clientOf(t, api.URL, api.Account)
	for _, node := range []string{"", "..", "a/b", "N1", "n 1", strings.Repeat("n", 254)} {
		refused(c, node, "not the name")
	}
	if err := os.WriteFile(filepath.Join(api.Account, "token"), []byte("expired\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	refused(c, "n1", "401")
}

func TestSecretIsCreatedOnce(t *testing.T) {
	api := kubemock.Start(t)
	c := clientOf(t, api.URL, api.Account)
	for _, exists := range []bool{false, true} {
		if has, err := c.HasSecret(t.Context(), "s"); has != exists || err != nil {
			t.Errorf("it exists: %v (%v), want %v", has, err, exists)
		}
		if err := c.CreateSecret(t.Context(), "s", map[string]string{"file": "text"}); (err != nil) != exists {
			t.Errorf("create: %v, although exists is %v", err, exists)
		}
	}
	if got := api.Secret("s")["file"]; got != "text" {
		t.Errorf("the secret holds %q", got)
	}
}

func TestBadSettingsAreRefused(t *testing.T) {
	api := kubemock.Start(t)
	for _, address := range []string{"", "127.0.0.1:1", "http://127.0.0.1:1", "https://", "https://user:word@127.0.0.1:1"} {
		if _, err := kube.New(address, api.Account); err == nil {
			t.Errorf("%q is accepted", address)
		}
	}
	if _, err := kube.New(api.URL, t.TempDir()); err == nil || !strings.Contains(err.Error(), "ca.crt") {
		t.Errorf("without an authority: %v", err)
	}
}
