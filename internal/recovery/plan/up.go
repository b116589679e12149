package plan

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"time"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
)

const (
	// checkInterval is the pause between two attempts of a check.
	checkInterval = 500 * time.Millisecond
	// dialTimeout ends an attempt to reach a port whose packets are dropped.
	dialTimeout = 3 * time.Second
)

// Check says how to tell that a guest is up. All that is set must hold.
type Check struct {
	Agent bool
	// Port is HOST:PORT, or :PORT for an address that the hypervisor knows of the guest.
	Port    string
	Command Command
	Timeout time.Duration

	agentSet    bool // also to false, which is how a guest says that it has no check
	portSkipped bool
	off         bool // its guest is not started
}

// Empty reports whether the check looks only at the hypervisor, which cannot tell whether a guest has booted.
func (c Check) Empty() bool { return !c.Agent && c.Port == "" && len(c.Command) == 0 }

// implicit reports whether the plan has not said how to check.
func (c Check) implicit() bool { return c.Empty() && !c.agentSet }

// orAgent makes an implicit check ask the agent of a domain that has a channel for one.
func (c Check) orAgent(hasChannel bool) Check {
	c.Agent = c.Agent || (c.implicit() && hasChannel)
	return c
}

// or completes c from a more general check. If c does not say how to check, the general check replaces it. In either
// case, c's timeout applies if it has one, and otherwise the general timeout.
func (c Check) or(general Check) Check {
	timeout := cmp.Or(c.Timeout, general.Timeout)
	if c.implicit() {
		c = general
	}
	c.Timeout = timeout
	return c
}

// String says what is known of a guest that has passed the check.
func (c Check) String() string {
	var parts []string
	if c.Agent {
		parts = append(parts, "its agent answers")
	}
	if c.Port != "" {
		parts = append(parts, "port "+strings.TrimPrefix(c.Port, ":")+" is open")
	}
	if len(c.Command) > 0 {
		parts = append(parts, c.Command[0]+" succeeds")
	}
	if c.Empty() {
		parts = append(parts, "no check shows that it has booted")
	}
	if c.portSkipped {
		parts = append(parts, "its port is not tried in a drill")
	}
	return strings.Join(parts, ", ")
}

// Probe looks at a started domain.
type Probe interface {
	// Running returns an error that says why the domain does not run.
	Running(ctx context.Context) error
	// Ping asks the guest agent for an answer.
	Ping(ctx context.Context) error
	// Addresses returns the IP addresses of the domain's interfaces.
	Addresses(ctx context.Context) ([]string, error)
}

// ErrStopped is what [Probe.Running] returns for a domain for which it is no use to wait.
var ErrStopped = errors.New("it has stopped")

// ErrNoAgent is what [Probe.Ping] returns for a domain whose agent can never answer.
var ErrNoAgent = errors.New("its definition has no channel for an agent")

// await repeats the check until it passes, and returns its command's last output.
func (c Check) await(ctx context.Context, probe Probe, folder string, env []string) (output string, err error) {
	limited, cancel := context.WithTimeout(ctx, c.Timeout)
	defer cancel()
	for {
		printed, failure := c.try(limited, probe, folder, env)
		if failure == nil || errors.Is(failure, ErrStopped) || errors.Is(failure, ErrNoAgent) {
			return printed, failure
		}
		if err == nil || limited.Err() == nil { // an attempt that was cut short says less than the one before
			output = printed
			err = failure
		}
		if !wait.Sleep(limited, checkInterval) {
			return output, cmp.Or[error](ctx.Err(), fault.New(fault.Timeout, "not up after %s: %w", c.Timeout, err))
		}
	}
}

func (c Check) try(ctx context.Context, probe Probe, folder string, env []string) (output string, err error) {
	if err := probe.Running(ctx); err != nil {
		return "", err
	}
	if c.Agent {
		if err := probe.Ping(ctx); err != nil {
			return "", fmt.Errorf("its agent does not answer (a guest without one needs another check, or agent = false): %w", err)
		}
	}
	if c.Port != "" {
		if err := tryPort(ctx, probe, c.Port); err != nil {
			return "", err
		}
	}
	if len(c.Command) == 0 {
		return "", nil
	}
	return c.Command.run(ctx, folder, env)
}

// tryPort connects to HOST:PORT or, for :PORT, to each address of the guest until one accepts.
func tryPort(ctx context.Context, probe Probe, address string) error {
	host, port, err := net.SplitHostPort(address)
	hosts := []string{host}
	if host == "" {
		hosts, err = probe.Addresses(ctx)
	}
	if err != nil {
		return err
	}
	err = errors.New("its hypervisor knows no address of it: install the guest agent, or write the port as HOST:PORT")
	for _, host := range hosts {
		var conn net.Conn
		if conn, err = dial(ctx, probe, net.JoinHostPort(host, port)); err == nil {
			return conn.Close()
		}
	}
	return err
}
