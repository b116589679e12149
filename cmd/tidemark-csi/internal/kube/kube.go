// Package kube makes the few requests to the Kubernetes API that the driver needs, as a pod's service account.
package kube

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"tidemark/internal/auth/keys"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/textfile"
)

const (
	// AccountDefault is the folder in which a pod has its service account's token, authority and namespace.
	AccountDefault = "/var/run/secrets/kubernetes.io/serviceaccount"
	// OutOfService is the taint by which an operator declares that a node is shut down.
	OutOfService = "node.kubernetes.io/out-of-service"

	requestTimeout = 15 * time.Second
	replyBytesMax  = 4 << 20 // above the largest object that Kubernetes stores
	fileBytesMax   = 64 << 10
)

// objectName matches the names of nodes, namespaces and secrets. None of them can change the path of a request.
var objectName = regexp.MustCompile(`^[a-z0-9]([a-z0-9.-]{0,251}[a-z0-9])?$`)

// Client is a client of one API server.
type Client struct {
	server  *url.URL
	account string
	http    *http.Client
}

// New returns a client of the API server at an https address. account is a folder like [AccountDefault].
func New(address, account string) (*Client, error) {
	server, err := url.Parse(address)
	if err != nil || server.Scheme != "https" || server.Hostname() == "" || server.User != nil {
		return nil, fault.New(fault.Usage, "write the address of the Kubernetes API like https://kubernetes.default.svc")
	}
	trust, err := keys.Trust(filepath.Join(account, "ca.crt"))
	if err != nil {
		return nil, fault.New(fault.Usage, "service account: %w", err)
	}
	return &Client{server: server, account: account, http: &http.Client{
		Timeout:       requestTimeout,
		Transport:     &http.Transport{TLSClientConfig: trust, DisableKeepAlives: true}, // requests are rare
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}}, nil
}

// NodeIsGone reports whether a node is deleted, or has the taint [OutOfService]. A node that is merely not ready may
// still run its pods.
func (c *Client) NodeIsGone(ctx context.Context, name string) (bool, error) {
	type taint struct{ Key string }
	var node struct{ Spec struct{ Taints []taint } }
	found, err := c.get(ctx, name, &node, "nodes")
	if err != nil {
		return false, err
	}
	return !found || slices.Contains(node.Spec.Taints, taint{OutOfService}), nil
}

// HasSecret reports whether the account's namespace has a secret.
func (c *Client) HasSecret(ctx context.Context, name string) (bool, error) {
	namespace, err := c.accountFile("namespace")
	if err != nil {
		return false, err
	}
	return c.get(ctx, name, &struct{}{}, "namespaces", namespace, "secrets")
}

// CreateSecret stores files as a new secret in the account's namespace. It never replaces one.
func (c *Client) CreateSecret(ctx context.Context, name string, files map[string]string) error {
	namespace, err := c.accountFile("namespace")
	if err != nil {
		return err
	}
	secret, err := json.Marshal(map[string]any{
		"apiVersion": "v1", "kind": "Secret", "metadata": map[string]string{"name": name}, "stringData": files,
	})
	if err != nil {
		return fmt.Errorf("encode secret %s: %w", name, err)
	}
	code, reply, err := c.send(ctx, http.MethodPost, secret, "namespaces", namespace, "secrets")
	if err == nil && code != http.StatusCreated {
		err = refusalOf(code, reply)
	}
	if err != nil {
		return fmt.Errorf("create secret %s in Kubernetes: %w", name, err)
	}
	return nil
}

// get reads the named Kubernetes object into object. collection is the path of the object's collection below /api/v1.
// get reports a missing object (found is false, without an error) only if the 404 reply names this very object, because
// a proxy or a wrong address answers 404 too.
func (c *Client) get(ctx context.Context, name string, object any, collection ...string) (found bool, _ error) {
	path := append(slices.Clone(collection), name)
	code, reply, err := c.send(ctx, http.MethodGet, nil, path...)
	switch {
	case err != nil:
	case code == http.StatusOK:
		err = json.Unmarshal(reply, object)
	default:
		refusal := refusalOf(code, reply)
		namesObject := refusal.Details.Name == name && refusal.Details.Kind == collection[len(collection)-1]
		if code == http.StatusNotFound && namesObject {
			return false, nil
		}
		err = refusal
	}
	if err != nil {
		return false, fmt.Errorf("ask Kubernetes for %s: %w", strings.Join(path, "/"), err)
	}
	return true, nil
}

// send makes one request to a path below /api/v1, and returns the status code and the body of the reply.
func (c *Client) send(ctx context.Context, method string, body []byte, path ...string) (code int, reply []byte, _ error) {
	for _, name := range path {
		if !objectName.MatchString(name) {
			return 0, nil, fmt.Errorf("%.300q is not the name of an object", name)
		}
	}
	token, err := c.accountFile("token") // read each time, because the kubelet renews it
	if err != nil {
		return 0, nil, err
	}
	address := c.server.JoinPath("api/v1").JoinPath(path...)
	req, err := http.NewRequestWithContext(ctx, method, address.String(), bytes.NewReader(body))
	if err != nil {
		return 0, nil, err
	}
	req.Header.Set("Authorization", "Bearer "+token)
	req.Header.Set("Accept", "application/json")
	req.Header.Set("Content-Type", "application/json")
	resp, err := c.http.Do(req)
	if err != nil {
		return 0, nil, err
	}
	defer func() { _ = resp.Body.Close() }() // only read
	reply, err = io.ReadAll(io.LimitReader(resp.Body, replyBytesMax))
	return resp.StatusCode, reply, err
}

func (c *Client) accountFile(name string) (string, error) {
	text, err := textfile.File(filepath.Join(c.account, name), fileBytesMax)
	if err != nil {
		return "", fmt.Errorf("service account: %w", err)
	}
	return strings.TrimSpace(text), nil
}

// refusalError is the Status object with which the API server refuses a request.
type refusalError struct {
	code    int
	Message string
	Details struct{ Name, Kind string }
}

func refusalOf(code int, reply []byte) *refusalError {
	r := &refusalError{code: code}
	_ = json.Unmarshal(reply, r) // another server's page has no details, and the code says enough
	return r
}

func (r *refusalError) Error() string {
	return strings.TrimSuffix(fmt.Sprintf("%d %s: %.500s", r.code, http.StatusText(r.code), r.Message), ": ")
}
