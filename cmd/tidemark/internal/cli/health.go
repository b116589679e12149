package cli

import (
	"context"
	"errors"
	"net"
	"net/http"
	"strings"

	"github.com/spf13/cobra"

	"tidemark/cmd/tidemark/internal/server"
	"tidemark/cmd/tidemark/internal/term"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/fileio"
)

// healthBytesMax bounds a health response, which has one line for each part of the process.
const healthBytesMax = 64 << 10

// partHealth is the health of one part of a process.
type partHealth struct {
	Part  string `json:"part"`
	State string `json:"state"` // "ok", or what is wrong
}

// newHealth returns the command that probes one process over HTTP. It serves supervisors, and containers without a
// shell.
func newHealth(c *cli) *cobra.Command {
	var address string
	var live bool
	cmd := &cobra.Command{
		Use: "health", Short: "Check whether a process is ready", Args: takes(0, 0),
		Long: `Requests /readyz, or with --live /healthz, from the process at --http. Exits
with 0 if it is ready, with 5 if a part of it is not, and with 6 if it does not
answer.`,
	}
	cmd.RunE = c.action(func(ctx context.Context, _ []string) error {
		if _, err := server.SplitAddress(address); err != nil {
			return fault.New(fault.Usage, "--http %q: write it like %s", address, server.DefaultHTTP)
		}
		path := "/readyz"
		if live {
			path = "/healthz"
		}
		ctx, cancel := context.WithTimeout(ctx, c.timeout)
		defer cancel()
		parts, err := fetchHealth(ctx, "http://"+address+path)
		if err != nil {
			return err
		}
		err = c.Show(parts, func(t *term.Table) {
			for _, p := range parts {
				t.Row(p.Part, p.State)
			}
		})
		if err != nil {
			return err
		}
		return healthError(parts)
	})
	cmd.Flags().StringVar(&address, "http", server.DefaultHTTP, "the `address` that serve or gateway was given with --http")
	cmd.Flags().BoolVar(&live, "live", false, "check liveness instead of readiness")
	return cmd
}

// fetchHealth requests the health URL of a tidemark process, and returns the state of each part of that process. An
// unhealthy process answers with status 503 and the same list of parts, so that status is no error as long as the list
// names an unhealthy part.
func fetchHealth(ctx context.Context, url string) ([]partHealth, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return nil, fault.New(fault.Usage, "%w", err)
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return nil, unreachableError(url, err)
	}
	defer func() { _ = resp.Body.Close() }() // read-only
	if resp.StatusCode != http.StatusOK && resp.StatusCode != http.StatusServiceUnavailable {
		return nil, fault.New(fault.NotReady, "%s answers %s: is it the address of a tidemark process?", url, resp.Status)
	}
	body, err := fileio.ReadLimited(resp.Body, healthBytesMax)
	if err != nil {
		return nil, unreachableError(url, err)
	}
	var parts []partHealth
	for line := range strings.Lines(string(body)) {
		part, state, _ := strings.Cut(strings.TrimSpace(line), ": ")
		parts = append(parts, partHealth{part, state})
	}
	if resp.StatusCode != http.StatusOK && healthError(parts) == nil {
		return nil, fault.New(fault.NotReady, "%s answers %s", url, resp.Status)
	}
	return parts, nil
}

func unreachableError(url string, err error) error {
	var refused *net.OpError
	if errors.As(err, &refused) && refused.Op == "dial" {
		return fault.New(fault.Timeout, "no process answers at %s: does serve or gateway run with --http there?", url)
	}
	return fault.New(fault.Timeout, "ask %s: %w", url, err)
}

// healthError returns an error that lists the unhealthy parts, or nil.
func healthError(parts []partHealth) error {
	var wrong []string
	for _, p := range parts {
		if p.State != "ok" {
			wrong = append(wrong, p.Part+": "+p.State)
		}
	}
	if len(wrong) > 0 {
		return fault.New(fault.NotReady, "not ready: %s", strings.Join(wrong, "; "))
	}
	return nil
}
