package kvmsetup

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strings"

	"tidemark/internal/auth/sshsigner"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
)

// host is this host or the other one.
type host struct {
	// label names the host in errors.
	label string
	// login is as the user gave it, and sshCommand is how to try it. Both are empty for this host.
	login, sshCommand string
	// run runs a program.
	run func(ctx context.Context, input string, args ...string) result
	// runStep runs a step of [setup.step].
	runStep  func(ctx context.Context, input string, args ...string) result
	messages io.Writer
}

// here returns this machine as a host. Its steps of the set-up run inside this process, and their output is captured as
// if they had run over ssh.
func (s setup) here() host {
	runStep := func(ctx context.Context, input string, args ...string) result {
		var out, messages strings.Builder
		inner := s
		inner.in = strings.NewReader(input)
		inner.out = &out
		inner.messages = &messages
		code := inner.report(inner.step(ctx, args[0], args[1:]))
		return result{out: out.String(), messages: messages.String(), code: code}
	}
	return host{label: s.hostname, run: s.machine.run, runStep: runStep, messages: s.messages}
}

// there returns the other host, which runs commands through an ssh login such as root@HOST. One connection serves all
// commands, so ssh asks for a password only once. Root's configuration of ssh decides which host keys are accepted.
func (s setup) there(text string) (host, error) {
	login, err := sshsigner.ParseLogin(text)
	if err != nil {
		return host{}, err
	}
	ssh := []string{"ssh", "-o", "ControlMaster=auto", "-o", "ControlPath=/run/tidemark-kvm-setup.%C", "-o", "ControlPersist=10"}
	run := func(ctx context.Context, input string, args ...string) result {
		return s.machine.run(ctx, input, slices.Concat(ssh, login.Arguments(), []string{prose.Words(args...)})...)
	}
	runStep := func(ctx context.Context, input string, args ...string) result {
		return run(ctx, input, append([]string{program, "step"}, args...)...)
	}
	return host{label: login.Host, login: text, sshCommand: sshCommand(login), run: run, runStep: runStep, messages: s.messages}, nil
}

func sshCommand(login sshsigner.Login) string {
	destination := login.Host
	if login.User != "" {
		destination = login.User + "@" + login.Host
	}
	if login.Port != "" {
		return prose.Words("ssh", "-p", login.Port, destination)
	}
	return prose.Words("ssh", destination)
}

// failure returns the error of a program that has failed, or nil.
func (h host) failure(r result) error {
	if r.code == 0 {
		return nil
	}
	text := cmp.Or(strings.TrimSpace(r.messages), strings.TrimSpace(r.out), exitError(r.code).Error())
	return fmt.Errorf("at %s: %s", h.label, text)
}

// do runs a program at the host. The output is shown only in the error of a failure. After a success, it would advise
// steps that the set-up takes by itself.
func (h host) do(ctx context.Context, args ...string) error {
	return h.failure(h.run(ctx, "", args...))
}

// step runs a step, and shows its messages. If a step fails with messages, they already give the cause, so the error
// carries only an exit code.
func (h host) step(ctx context.Context, input string, args ...string) error {
	r := h.runStep(ctx, input, args...)
	if r.messages == "" {
		return h.failure(r)
	}
	_, _ = io.WriteString(h.messages, r.messages)
	if r.code != 0 {
		return exitError(exitFailed)
	}
	return nil
}

// query runs a command of tidemark, and reads its result. The error has the command's [fault.Code].
func (h host) query(ctx context.Context, into any, command ...string) error {
	r := h.run(ctx, "", slices.Concat(command, []string{"-o", "json"})...)
	if r.code == 0 {
		if err := decode(r.out, into); err != nil {
			return fmt.Errorf("at %s: the result of `%s` cannot be read: %w", h.label, prose.Words(command...), err)
		}
		return nil
	}

	var failed struct {
		Error struct {
			Code    fault.Code `json:"code"`
			Message string     `json:"message"`
		} `json:"error"`
	}
	if decode(lastLine(r.messages), &failed) != nil || failed.Error.Code == "" {
		return h.failure(r)
	}
	return fault.New(failed.Error.Code, "at %s: %s", h.label, failed.Error.Message)
}

// decode parses the JSON at the end of a command's output. It skips any lines before the JSON, which the shell of an
// ssh login may have printed.
func decode(text string, into any) error {
	for {
		_, rest, more := strings.Cut(text, "\n")
		if !more || json.Valid([]byte(text)) {
			return json.Unmarshal([]byte(text), into)
		}
		text = rest
	}
}

func lastLine(text string) string {
	text = strings.TrimSpace(text)
	return text[strings.LastIndex(text, "\n")+1:]
}

// atSite returns a command for a host's own site, whichever context root has selected.
func atSite(args ...string) []string {
	return append([]string{"tidemark", "--nats-url", "nats://127.0.0.1:4222"}, args...)
}

// identity tells a site from an earlier one of its name.
type identity struct {
	Name string `json:"name"`
	UUID string `json:"uuid"`
}

// peer is another site that shares a pool.
type peer struct {
	Pool string `json:"pool"`
	UUID string `json:"peer"`
	Name string `json:"site"`
}

// site is a host with the status of its site, as it was when it was read.
type site struct {
	host
	identity
	peers []peer
}

// site reads the status of the host's site.
func (h host) site(ctx context.Context) (site, error) {
	var status struct {
		Site  identity `json:"site"`
		Peers []peer   `json:"peers"`
	}
	if err := h.query(ctx, &status, atSite("status")...); err != nil {
		return site{}, err
	}
	if status.Site.Name == "" || status.Site.UUID == "" {
		return site{}, fmt.Errorf("at %s: the site does not tell its identity yet", h.label)
	}
	return site{host: h, identity: status.Site, peers: status.Peers}, nil
}

// shares reports whether the site has another one as a peer of a pool.
func (s site) shares(pool string, other identity) bool {
	return slices.ContainsFunc(s.peers, func(p peer) bool { return p.Pool == pool && p.UUID == other.UUID })
}
