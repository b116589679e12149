// Package kvmsetup is tidemark-kvm-setup. It runs the commands of docs/guides/separate-hosts.md for two hosts that are each
// a site and a hypervisor.
//
// The other host may run the previous release. So this package reaches a site only through the command tidemark of that
// site's host, and changes a host's units only through the steps in steps.go.
//
// Every command can be interrupted and run again. A line of success follows a check of what it says.
//
//   - machine.go runs programs at this host, and host.go at either one.
//   - steps.go lists what one host may ask of the other.
//   - site.go, gateway.go, notify.go and backup.go change this host's files and units.
//   - pair.go pairs two hosts, keys.go gives them keys, and replace.go pairs with a reinstalled host.
package kvmsetup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
)

// Command is the first argument with which the script tidemark-kvm-setup runs tidemark.
const Command = "kvm-setup"

const program = "tidemark-kvm-setup"

const usage = `Sets up two KVM hosts that protect each other's guests. Run it as root. If it is interrupted, run it again.

  tidemark-kvm-setup site NAME ADDRESS    at each host: starts the site NAME, which the other host reaches at ADDRESS
  tidemark-kvm-setup pair POOL root@HOST  at the standby: follows POOL of HOST, and starts both hosts' gateways
  tidemark-kvm-setup pair --replace POOL root@HOST
                                          at either host: pairs with a reinstalled host, in place of the lost site of that name
  tidemark-kvm-setup notify URL HEARTBEAT [root@HOST HEARTBEAT]
                                          makes this site, and that of HOST, send messages to URL and call a heartbeat;
                                          restarts them, which pauses guests for a moment. Each URL may be @FILE.
  tidemark-kvm-setup backup FILE [root@HOST]
                                          makes this site, and that of HOST, back up all guests every night, to the repository
                                          that FILE describes; for a folder it restarts them, which pauses guests for a moment
  tidemark-kvm-setup gateway in-site|apart
                                          from the next boot, runs the gateway in the site's process, which is faster and
                                          the default for a new site, or in its own

A login may have a port or an IPv6 address: root@HOST:2222, root@[2001:db8::1].
See /usr/share/doc/tidemark/docs/guides/kvm.md.
`

// Exit codes, besides those that a step passes on.
const (
	exitFailed = 1
	exitUsage  = 2
	// exitUnknown is what a shell gives for a program or a step that it lacks.
	exitUnknown = 127
)

// setup is one run of the program.
type setup struct {
	machine  machine
	root     string // the folder that stands for /
	hostname string
	isRoot   bool

	in            io.Reader
	out, messages io.Writer
}

// Main runs a command line at this host, and returns its exit code.
func Main(args []string) int {
	// The error is ignored, because the name is used only in messages.
	hostname, _ := os.Hostname()
	s := setup{
		machine: thisMachine{}, root: "/", hostname: hostname, isRoot: os.Geteuid() == 0,
		in: os.Stdin, out: os.Stdout, messages: os.Stderr,
	}
	return s.main(context.Background(), args)
}

func (s setup) main(ctx context.Context, args []string) int {
	if len(args) > 0 && (args[0] == "-h" || args[0] == "--help") {
		_, _ = io.WriteString(s.out, usage)
		return 0
	}
	run := s.command(args)
	switch {
	case run == nil:
		_, _ = io.WriteString(s.messages, usage)
		return exitUsage
	case !s.isRoot:
		return s.report(errors.New("run it as root"))
	}
	return s.report(run(ctx))
}

// command returns what a command line does, or nil if its form is wrong.
func (s setup) command(line []string) func(context.Context) error {
	if len(line) < 2 {
		return nil
	}
	name := line[0]
	args := line[1:]
	replace := slices.Index(args, "--replace")
	switch {
	case name == "step":
		return func(ctx context.Context) error { return s.step(ctx, args[0], args[1:]) }
	case name == "site" && len(args) == 2:
		return func(ctx context.Context) error { return s.startSite(ctx, args[0], args[1]) }
	case name == "gateway" && len(args) == 1:
		return func(ctx context.Context) error { return s.chooseGateway(ctx, args[0]) }
	case name == "pair" && len(args) == 2 && replace < 0:
		return func(ctx context.Context) error { return s.pair(ctx, args[0], args[1]) }
	case name == "pair" && len(args) == 3 && replace >= 0:
		args = slices.Concat(args[:replace], args[replace+1:])
		return func(ctx context.Context) error { return s.replace(ctx, args[0], args[1]) }
	case name == "backup" && len(args) <= 2:
		return func(ctx context.Context) error { return s.backup(ctx, args[0], args[1:]) }
	case name == "notify" && (len(args) == 2 || len(args) == 4):
		return func(ctx context.Context) error { return s.notify(ctx, args[0], args[1], args[2:]) }
	}
	return nil
}

// exitError ends the program with a code. Its cause has been printed.
type exitError int

func (e exitError) Error() string { return fmt.Sprint("exit code ", int(e)) }

// report prints an error, and returns the exit code.
func (s setup) report(err error) int {
	if err == nil {
		return 0
	}
	if code, ok := errors.AsType[exitError](err); ok {
		return int(code)
	}
	s.warnf("%s: %v", program, err)
	return exitFailed
}

// sayf prints a result, and warnf a message. The work goes on if they cannot be printed.
func (s setup) sayf(format string, args ...any) { _, _ = fmt.Fprintf(s.out, format+"\n", args...) }

func (s setup) warnf(format string, args ...any) {
	_, _ = fmt.Fprintf(s.messages, format+"\n", args...)
}

// passOn prints what a program has printed, and fails with its exit code.
func (s setup) passOn(r result) error {
	_, _ = io.WriteString(s.out, r.out)
	_, _ = io.WriteString(s.messages, r.messages)
	if r.code != 0 {
		return exitError(r.code)
	}
	return nil
}
