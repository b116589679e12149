// Package kubemock stands in for the Kubernetes API in tests. It listens on loopback, and has only nodes and secrets.
package kubemock

import (
	"encoding/json"
	"encoding/pem"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"sync"
	"testing"
)

// Namespace is that of the mock's service account.
const Namespace = "tidemark"

const token = "token-of-the-test"

// Server is a running mock.
type Server struct {
	URL     string
	Account string // the folder of a service account that it admits

	mu      sync.Mutex
	nodes   map[string][]string // the keys of each node's taints
	secrets map[string]map[string]string
}

// Start runs a mock with some nodes until the test ends.
func Start(t testing.TB, nodes ...string) *Server {
	t.Helper()
	s := &Server{Account: t.TempDir(), nodes: map[string][]string{}, secrets: map[string]map[string]string{}}
	for _, name := range nodes {
		s.SetNode(name)
	}
	mux := http.NewServeMux()
	mux.HandleFunc("GET /api/v1/nodes/{name}", s.getNode)
	mux.HandleFunc("GET /api/v1/namespaces/"+Namespace+"/secrets/{name}", s.getSecret)
	mux.HandleFunc("POST /api/v1/namespaces/"+Namespace+"/secrets", s.createSecret)
	server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Authorization") != "Bearer "+token {
			answer(w, http.StatusUnauthorized, object{"kind": "Status", "message": "Unauthorized"})
			return
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		mux.ServeHTTP(w, r)
	}))
	t.Cleanup(server.Close)
	s.URL = server.URL
	authority := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})
	for name, text := range map[string]string{"token": token, "namespace": Namespace, "ca.crt": string(authority)} {
		if err := os.WriteFile(filepath.Join(s.Account, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return s
}

// SetNode adds a node, or replaces its taints.
func (s *Server) SetNode(name string, taints ...string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.nodes[name] = taints
}

// DeleteNode removes a node.
func (s *Server) DeleteNode(name string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.nodes, name)
}

// Secret returns the files of a secret, or nil.
func (s *Server) Secret(name string) map[string]string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.secrets[name]
}

type object map[string]any

func answer(w http.ResponseWriter, code int, o object) {
	w.WriteHeader(code)
	_ = json.NewEncoder(w).Encode(o) // the client reports what it misses
}

func refuse(w http.ResponseWriter, code int, kind, name string) {
	answer(w, code, object{
		"kind":    "Status",
		"message": kind + " " + name + ": " + http.StatusText(code),
		"details": object{"kind": kind, "name": name},
	})
}

func (s *Server) getNode(w http.ResponseWriter, r *http.Request) {
	keys, found := s.nodes[r.PathValue("name")]
	if !found {
		refuse(w, http.StatusNotFound, "nodes", r.PathValue("name"))
		return
	}
	var taints []object
	for _, key := range keys {
		taints = append(taints, object{"key": key, "effect": "NoExecute"})
	}
	answer(w, http.StatusOK, object{"kind": "Node", "spec": object{"taints": taints}})
}

func (s *Server) getSecret(w http.ResponseWriter, r *http.Request) {
	if s.secrets[r.PathValue("name")] == nil {
		refuse(w, http.StatusNotFound, "secrets", r.PathValue("name"))
		return
	}
	answer(w, http.StatusOK, object{"kind": "Secret"})
}

func (s *Server) createSecret(w http.ResponseWriter, r *http.Request) {
	var secret struct {
		Metadata   struct{ Name string }
		StringData map[string]string
	}
	switch err := json.NewDecoder(r.Body).Decode(&secret); {
	case err != nil:
		refuse(w, http.StatusBadRequest, "secrets", "")
	case s.secrets[secret.Metadata.Name] != nil:
		refuse(w, http.StatusConflict, "secrets", secret.Metadata.Name)
	default:
		s.secrets[secret.Metadata.Name] = secret.StringData
		answer(w, http.StatusCreated, object{"kind": "Secret"})
	}
}
