package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"tidemark/internal/base/fault"
	"tidemark/internal/freezer"
)

// freezerSocket is the value of a flag that names the socket of a freezer.
type freezerSocket string

// register defines --freezer, for a process that asks the freezer.
func (s *freezerSocket) register(f *pflag.FlagSet) {
	*s = freezer.SocketDefault
	f.Var(s, "freezer", "`socket` of this host's 'tidemark freezer', which runs the hooks for frozen snapshots")
}

// Set implements pflag.Value.
func (s *freezerSocket) Set(path string) error {
	path = strings.TrimPrefix(path, UnixPrefix)
	if path == "" || len(path) > UnixPathMax {
		return fmt.Errorf("the path of a socket has 1 to %d bytes", UnixPathMax)
	}
	*s = freezerSocket(path)
	return nil
}

// String implements pflag.Value.
func (s *freezerSocket) String() string { return string(*s) }

// Type implements pflag.Value.
func (s *freezerSocket) Type() string { return "string" }

// Freezer is the process of `tidemark freezer`, as its flags configure it.
type Freezer struct {
	socket freezerSocket
	config freezer.Config
}

// Register defines the flags of freezer.
func (cfg *Freezer) Register(f *pflag.FlagSet) {
	cfg.socket = freezer.SocketDefault
	f.Var(&cfg.socket, "socket", "`path` at which it listens, for its own user only, unless a service manager passes a socket")
	f.StringVar(&cfg.config.Hooks, "hooks", "/etc/tidemark/freeze.d", "`folder` of the hooks")
	f.StringVar(&cfg.config.State, "state", "/run/tidemark-freezer", "`folder` in which it records what it has to thaw")
	f.StringArrayVar(&cfg.config.Spare, "spare", nil, "further `folder` whose file system must never be frozen, may be repeated")
}

// Run runs the freezer, the service that executes the hooks for frozen snapshots, until ctx ends. It prints the ready
// line to out.
func (cfg *Freezer) Run(ctx context.Context, timeouts freezer.Timeouts, log *slog.Logger, out io.Writer) (err error) {
	c := cfg.config
	if c.Hooks == "" || c.State == "" {
		return fault.New(fault.Usage, "--hooks and --state each name a folder")
	}
	for i, folder := range c.Spare {
		if _, err := os.Stat(folder); err != nil {
			return fault.New(fault.Usage, "--spare: %w", err)
		}
		if c.Spare[i], err = filepath.Abs(folder); err != nil {
			return err
		}
	}
	c.Spare = append(c.Spare, unitFolders()...)
	c.Env = hookEnvironment(os.Environ())
	c.Log = log
	c.Timeouts = cmp.Or(timeouts, freezer.DefaultTimeouts())

	server, err := freezer.Open(c)
	if err != nil {
		return err
	}
	l, err := cfg.listen(ctx)
	if err != nil {
		return err
	}
	if _, err := fmt.Fprintln(out, "ready socket="+quoted(l.Addr().String())); err != nil {
		return errors.Join(fmt.Errorf("print the ready line: %w", err), l.Close())
	}
	notifyReady(log)
	return server.Serve(ctx, l)
}

// listen returns the socket that the service manager passed, or else opens the socket of --socket.
func (cfg *Freezer) listen(ctx context.Context) (net.Listener, error) {
	switch passed, err := passedListeners(); {
	case err != nil:
		return nil, err
	case len(passed) == 0:
		return listen(ctx, UnixPrefix+string(cfg.socket))
	case len(passed) > 1 || passed[0].Addr().Network() != "unix":
		return nil, fault.New(fault.Usage, "LISTEN_FDS: a freezer takes one unix socket")
	default:
		return passed[0], nil
	}
}

// unitFolders returns the data folders of Tidemark's systemd units. A freeze must spare their file systems, in addition
// to that of the process that requests the freeze.
func unitFolders() []string {
	return []string{"/var/lib/tidemark", "/var/lib/tidemark-gateway", "/var/lib/tidemark-guestbook", "/var/lib/tidemark-nats"}
}

// hookEnvironment removes from an environment what the service manager has meant for this process alone.
func hookEnvironment(env []string) []string {
	return slices.DeleteFunc(env, func(v string) bool { return strings.HasPrefix(v, "LISTEN_") || strings.HasPrefix(v, "NOTIFY_SOCKET=") })
}
