package plan

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"tidemark/internal/base/lists"
)

// fakeProbe has an agent that answers from a time on, or none.
type fakeProbe struct {
	answers time.Time
	stopped error
}

func (p fakeProbe) Running(context.Context) error { return p.stopped }

func (fakeProbe) Addresses(context.Context) ([]string, error) { return []string{"127.0.0.1"}, nil }

func (p fakeProbe) Ping(context.Context) error {
	switch {
	case p.answers.IsZero():
		return ErrNoAgent
	case time.Now().Before(p.answers):
		return errors.New("not connected")
	}
	return nil
}

func statesOf(results []Result) string {
	return strings.Join(lists.Map(results, func(r Result) string { return filepath.Base(r.Guest) + ":" + string(r.State) }), " ")
}

func starterOf(t *testing.T, toml string) Starter {
	t.Helper()
	start := func(context.Context, string) (Machine, error) { return Machine{Probe: fakeProbe{}}, nil }
	return Starter{Plan: planOf(t, "scope = 'vms'\n"+toml), Action: Failover, Log: new(Log), Start: start}
}

func TestGroupsWaitForEachOtherButNotForEver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := starterOf(t, `groups = [{guests = ["a", "b", "c", "d", "e", "crashes"]}, {guests = ["hangs", "broken"]}]`)
		s.Start = func(_ context.Context, guest string) (Machine, error) {
			p, special := map[string]fakeProbe{"vms/crashes": {stopped: ErrStopped}, "vms/hangs": {answers: time.Now().Add(time.Hour)}, "vms/plain": {}}[guest]
			if !special {
				p.answers = time.Now().Add(time.Minute)
			}
			return Machine{Probe: p}, map[string]error{"vms/broken": errors.New("no")}[guest]
		}
		began := time.Now()
		results, err := s.Run(t.Context(), append(s.Plan.Named(), "vms/plain"))
		expectError(t, err, "3 of 9")
		expect(t, statesOf(results), "a:up b:up c:up d:up e:up crashes:not_up hangs:not_up broken:not_started plain:running")
		expect(t, results[8].UpAt.Sub(began).Round(5*time.Second), time.Minute+defaultCheckTimeout)
	})
}

func TestPortCheck(t *testing.T) {
	listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	port := strings.TrimPrefix(listener.Addr().String(), "127.0.0.1")
	results, _ := starterOf(t, fmt.Sprintf("check.port = %q", port)).Run(t.Context(), []string{"vms/a"})
	expect(t, statesOf(results), "a:up")
	expectError(t, listener.Close(), "")
	expectError(t, tryPort(t.Context(), fakeProbe{}, ":0"), "127.0.0.1:0")
}

func outputsOf(l *Log) string {
	return strings.Join(lists.Map(l.Steps(), func(s Step) string { return s.Output }), "|")
}

func TestProgramsGetNamesAsText(t *testing.T) {
	const programs = `check.command = ["printenv", "TIDEMARK_GUEST"]
		hooks = {before-start = "false", after-start = ["printenv", "TIDEMARK_ACTION"], timeout = "1h"}`
	s := starterOf(t, programs)
	results, err := s.Run(t.Context(), []string{"vms/$(id) x"})
	expectError(t, err, "hook before-start")
	expect(t, results[0].State, Up)
	expect(t, outputsOf(s.Log), "||vms/$(id) x|failover")

	s.Action, s.Log = Drill, new(Log)
	_, err = s.Run(t.Context(), []string{"vms/a"})
	expectError(t, err, "")
	expect(t, outputsOf(s.Log), "|vms/a")
}

func TestProgramsAreBounded(t *testing.T) {
	s := starterOf(t, `hooks = {before-stop = ["sh", "-c", "sleep 1000 & wait"], timeout = "20ms"}`)
	expectError(t, s.BeforeStop(t.Context(), nil), "killed after 20ms")

	folder := t.TempDir()
	output, err := Command{"seq", "20000"}.run(t.Context(), folder, nil)
	if err != nil || len(output) > outputBytesMax+10 || !strings.HasSuffix(output, "\n20000") {
		t.Errorf("%d bytes of output: %v", len(output), err)
	}
	expectError(t, os.WriteFile(filepath.Join(folder, "hook"), []byte("#!/bin/sh\r\n"), 0o700), "")
	_, err = Command{"./hook"}.run(t.Context(), folder, nil)
	expectError(t, err, "Windows line end")
}

func TestPlace(t *testing.T) {
	both := []int{0, 1}
	expect(t, Place([]Demand{{"a", 4, both}, {"b", 4, []int{0}}, {"c", 1, nil}}, []uint64{10, 9}), map[string]Placement{"a": {Host: 1}, "b": {}})
	expect(t, Place([]Demand{{"a", 6, both}, {"b", 4, both}, {"c", 4, both}}, []uint64{8, 6}), map[string]Placement{"a": {Host: 1}, "b": {}, "c": {}})
	expect(t, Place([]Demand{{"a", 6, both}}, []uint64{2, 5}), map[string]Placement{"a": {Host: 1, Short: 1}})
}
