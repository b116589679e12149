package kvmsetup

import (
	"context"
	"net"
	"os/exec"
	"strings"
	"time"

	"tidemark/internal/base/wait"
	"tidemark/internal/guest/selinux"
)

const (
	// pipeTimeout limits the wait for a child that keeps a program's pipes open, as ssh's shared connection may.
	pipeTimeout = time.Second
	// listenTimeout limits the wait for a started site to accept connections.
	listenTimeout = 15 * time.Second
	dialInterval  = 200 * time.Millisecond
)

// machine is what the set-up needs of this host, apart from its files.
type machine interface {
	// run runs a program to its end.
	run(ctx context.Context, input string, args ...string) result
	// canListen fails unless a name or an IP address is this host's.
	canListen(ctx context.Context, host string) error
	// awaitListener waits until HOST:PORT accepts connections.
	awaitListener(ctx context.Context, address string) error
	// loadSELinux lets qemu connect to the gateway, if SELinux is on.
	loadSELinux(ctx context.Context) error
}

// result is what a program has printed, and its exit code.
type result struct {
	out, messages string
	code          int
}

type thisMachine struct{}

func (thisMachine) run(ctx context.Context, input string, args ...string) result {
	var out, messages strings.Builder
	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	cmd.Stdin = strings.NewReader(input)
	cmd.Stdout = &out
	cmd.Stderr = &messages
	cmd.WaitDelay = pipeTimeout
	err := cmd.Run()
	if cmd.ProcessState == nil {
		return result{messages: err.Error() + "\n", code: exitUnknown}
	}
	r := result{out: out.String(), messages: messages.String(), code: cmd.ProcessState.ExitCode()}
	if r.code < 0 { // a signal has ended it
		r.code = exitFailed
		r.messages += args[0] + ": " + cmd.ProcessState.String() + "\n"
	}
	return r
}

func (thisMachine) canListen(ctx context.Context, host string) error {
	l, err := new(net.ListenConfig).Listen(ctx, "tcp", net.JoinHostPort(host, "0"))
	if err != nil {
		return err
	}
	return l.Close()
}

func (thisMachine) awaitListener(ctx context.Context, address string) error {
	ctx, cancel := context.WithTimeout(ctx, listenTimeout)
	defer cancel()
	for {
		conn, err := new(net.Dialer).DialContext(ctx, "tcp", address)
		if err == nil {
			return conn.Close()
		}
		if !wait.Sleep(ctx, dialInterval) {
			return err
		}
	}
}

func (thisMachine) loadSELinux(ctx context.Context) error { return selinux.Load(ctx) }
