package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"tidemark/e2e/sim/kernel"
	"tidemark/e2e/sim/overlay"
	"tidemark/e2e/sim/script"
)

const timelineBytesMax = 256 << 20

var (
	failureLine   = regexp.MustCompile(`(?m)^` + script.FailurePrefix + `(\d+) (.*)`)
	invariantLine = regexp.MustCompile(`broken invariant.*`)
	crashLine     = regexp.MustCompile(`(?m)^(panic|fatal error): .*`)
)

// player is the path of a built player.
type player string

// build builds a player, with the changes in a patch file unless that is "".
func (s *simulator) build(ctx context.Context, patch string) (player, error) {
	files, err := overlay.OfGo(ctx)
	if err == nil {
		err = files.AddTidemark(s.root)
	}
	if err != nil {
		return "", err
	}
	out := filepath.Join(s.work, "player")
	if patch != "" {
		changes, err := os.ReadFile(patch)
		if err == nil {
			err = files.Apply(s.root, changes)
		}
		if err != nil {
			return "", fmt.Errorf("apply %s: %w", patch, err)
		}
		out += "-patched"
	}
	notice := time.AfterFunc(15*time.Second, func() { fmt.Fprintln(os.Stderr, "compiling; the first time takes a few minutes") })
	defer notice.Stop()
	return player(out), files.Build(ctx, "tidemark/e2e/sim/player", out)
}

// result is the outcome of a scenario.
type result struct {
	scenario string
	timeline []byte
	cpu      time.Duration
	finding  string // empty if it has passed
	line     int    // at which it has failed, or zero
}

// rule returns the first word of the finding, such as safe/loss.
func (r result) rule() string {
	rule, _, _ := strings.Cut(r.finding, ":")
	return rule
}

// played returns the scenario up to its failure.
func (r result) played() string {
	if r.line == 0 || strings.Contains(r.scenario, "\nrepeat ") {
		return r.scenario
	}
	return strings.Join(slices.Collect(strings.Lines(r.scenario))[:r.line], "")
}

// play plays a scenario in a process of its own. It returns an error only if it could not.
func (p player) play(ctx context.Context, scenario string) (result, error) {
	cmd := exec.CommandContext(ctx, string(p))
	kernel.Isolate(cmd)
	out := &output{}
	cmd.Stdin, cmd.Stdout, cmd.Stderr = strings.NewReader(scenario), out, out
	if err := cmd.Start(); err != nil {
		return result{}, fmt.Errorf("the simulator needs user namespaces; allow them, or run it as root: %w", err)
	}
	watched, stop := context.WithCancel(ctx)
	hangs := make(chan string, 1)
	go func() { hangs <- quitIfHung(watched, cmd.Process, &out.printed) }()
	err := cmd.Wait()
	stop()
	hang := <-hangs
	r := result{scenario: scenario, timeline: out.text, cpu: cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()}
	if broken := invariantLine.Find(out.text); broken != nil {
		r.finding = "safe/invariant: " + string(broken)
	}
	if err == nil || r.finding != "" || ctx.Err() != nil {
		return r, ctx.Err()
	}
	switch failure := failureLine.FindSubmatch(out.text); {
	case failure != nil:
		r.line, _ = strconv.Atoi(string(failure[1])) // digits
		r.finding = string(failure[2])
	case len(out.text) > timelineBytesMax:
		r.finding = "crash: the processes log without end"
	case hang != "":
		r.finding = fmt.Sprintf("crash: simulated time stands still, because %s, in %s; the timeline ends with all stacks", hang, hungIn(out.text))
	default:
		r.finding = fmt.Sprintf("crash: %s (%v)", crashLine.Find(out.text), err)
	}
	if r.rule() == "player" {
		return r, errors.New(r.finding)
	}
	return r, nil
}

// output collects a timeline.
type output struct {
	text    []byte
	printed atomic.Bool
}

func (o *output) Write(p []byte) (int, error) {
	if len(o.text) > timelineBytesMax {
		return 0, bytes.ErrTooLarge
	}
	o.printed.Store(true)
	o.text = append(o.text, p...)
	return len(p), nil
}

// reportFailure prints a finding, and saves its scenario and timeline.
func (s *simulator) reportFailure(name string, r result) error {
	file := filepath.Join(s.logs, name)
	fmt.Printf("FAIL  %s, line %d: %s\n      scenario: %s.txt, timeline: %[4]s.log\n", name, r.line, r.finding, file)
	return errors.Join(os.MkdirAll(s.logs, 0o700),
		os.WriteFile(file+".txt", []byte(r.scenario), 0o600), os.WriteFile(file+".log", r.timeline, 0o600))
}
