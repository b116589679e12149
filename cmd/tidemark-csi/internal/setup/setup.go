// Package setup gives a new installation in Kubernetes its secrets and its pool, so that one `kubectl apply` is enough.
//
// The pods wait for the secrets that they mount. So the order is: the secrets that the site's nodes need to start, then
// the wait for the site, and last a key for the gateways and one for the driver. Nothing that exists is changed, so a
// run can be repeated. One that is killed after it has invited a key and before it has stored it leaves a key that the
// site lists and that no process has.
package setup

import (
	"context"
	"crypto/rand"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"tidemark/cmd/tidemark-csi/internal/kube"
	"tidemark/internal/auth/certificate"
	"tidemark/internal/auth/grants"
	"tidemark/internal/auth/keys"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/stream/bus"
)

const (
	retryDelay     = time.Second
	requestTimeout = 30 * time.Second
)

// Config describes an installation.
type Config struct {
	Kubernetes *kube.Client
	URL        string // of the site's NATS
	Data       string // the data folder of one of the site's nodes, which has the operator's key once that node runs
	Pool       string
	Log        *slog.Logger
}

// Run creates the Kubernetes secrets and the pool that a new installation needs, unless they exist. It first creates
// the secrets without which the site's nodes cannot start. It then waits for the site, until ctx ends, and creates the
// pool and the keys for the gateways and the driver.
func Run(ctx context.Context, cfg Config) error {
	for name, file := range map[string]string{"tidemark-cluster": "cluster.secret", "tidemark-http": "http.token"} {
		random := func() (map[string]string, error) { return map[string]string{file: rand.Text() + rand.Text()}, nil }
		if err := cfg.ensureSecret(ctx, name, random); err != nil {
			return err
		}
	}
	site, err := cfg.awaitPool(ctx)
	if err != nil {
		return err
	}
	defer site.Close()
	for _, role := range []string{grants.RoleGateway, grants.RoleDriver} {
		invited := func() (map[string]string, error) { return cfg.invite(ctx, site, role) }
		if err := cfg.ensureSecret(ctx, "tidemark-"+role, invited); err != nil {
			return err
		}
	}
	return nil
}

// ensureSecret creates a secret with the files that content returns, unless it exists.
func (cfg Config) ensureSecret(ctx context.Context, name string, content func() (map[string]string, error)) error {
	if exists, err := cfg.Kubernetes.HasSecret(ctx, name); exists || err != nil {
		return err
	}
	files, err := content()
	if err != nil {
		return err
	}
	cfg.Log.Info("creating a secret", "name", name)
	return cfg.Kubernetes.CreateSecret(ctx, name, files)
}

// awaitPool tries to connect to the site and create the pool until that succeeds, and returns the connection. It gives
// up after a usage error, or when ctx ends.
func (cfg Config) awaitPool(ctx context.Context) (*bus.Bus, error) {
	var logged string // the last error that was logged
	for {
		site, err := cfg.createPool(ctx)
		if err == nil || fault.CodeOf(err) == fault.Usage {
			return site, err
		}
		if err.Error() != logged {
			logged = err.Error()
			cfg.Log.Info("waiting for the site", "error", err)
		}
		if !wait.Sleep(ctx, retryDelay) {
			return nil, ctx.Err()
		}
	}
}

// createPool connects to the site as its operator, and creates the pool unless it exists.
func (cfg Config) createPool(ctx context.Context) (*bus.Bus, error) {
	site, err := bus.Connect(bus.Config{
		Name: "tidemark-csi setup", URL: cfg.URL, Log: cfg.Log,
		Creds: filepath.Join(cfg.Data, "operator.nk"), CA: filepath.Join(cfg.Data, certificate.AuthorityFile),
	})
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	err = api.PoolCreate.Do(ctx, api.ToSite(site.Conn()), api.Pool{Pool: cfg.Pool})
	if fault.Ignore(fault.Exists, err) != nil {
		site.Close()
		return nil, fmt.Errorf("create pool %s: %w", cfg.Pool, err)
	}
	return site, nil
}

// invite generates a key, and has the site accept it for a role. It returns the contents of the files that a client
// needs to connect, by file name: the secret key and the certificate of the site's authority.
func (cfg Config) invite(ctx context.Context, site *bus.Bus, role string) (map[string]string, error) {
	authority, err := os.ReadFile(filepath.Join(cfg.Data, certificate.AuthorityFile))
	if err != nil {
		return nil, err
	}
	key, err := keys.New()
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	if err := api.AccessInvite.Do(ctx, api.ToSite(site.Conn()), api.InviteRequest{Role: role, Key: key.Public()}); err != nil {
		return nil, fmt.Errorf("invite a %s: %w", role, err)
	}
	seed, err := key.Seed()
	return map[string]string{"key.nk": seed, certificate.AuthorityFile: string(authority)}, err
}
