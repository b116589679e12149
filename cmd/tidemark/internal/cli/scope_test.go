package cli

import (
	"bytes"
	"errors"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"tidemark/cmd/tidemark/internal/flagvalue"
	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
)

func TestEveryCommandOnADirectoryTakesATreeOrSaysWhyNot(t *testing.T) {
	unused := slices.Concat(slices.Collect(maps.Keys(treeRules())), slices.Collect(maps.Keys(treeRefusals())), treeListings())
	eachCommand(newRoot(&cli{}), func(cmd *cobra.Command) {
		name := commandName(cmd)
		unused = slices.DeleteFunc(unused, func(n string) bool { return n == name })
		use, _, _ := strings.Cut(cmd.Use, " --")
		why, refuses := treeRefusals()[name]
		switch plain := strings.ReplaceAll(use, "/DIR/IMAGE", ""); {
		case refuses:
			err := cmd.ValidateArgs(slices.Repeat([]string{"vms/..."}, len(strings.Fields(use))-1))
			if takesTree(name) || err == nil || !strings.Contains(err.Error(), why) {
				t.Errorf("%s does not refuse a tree: %v", name, err)
			}
		case !takesTree(name) && (strings.Contains(plain, "/DIR") || strings.Contains(plain, "/NEWDIR")):
			t.Errorf("%s takes a directory: add it to treeRules, or with its reason to treeRefusals", name)
		}
		for _, flag := range treeRules()[name].single {
			if cmd.Flags().Lookup(flag) == nil {
				t.Errorf("%s has no --%s", name, flag)
			}
		}
	})
	if len(unused) > 0 {
		t.Errorf("no such commands: %q", unused)
	}
}

func TestReportOfATree(t *testing.T) {
	failure := func(code fault.Code, name string) error { return fault.New(code, "%s in %s", code, name) }
	for _, test := range []struct {
		codes    []fault.Code
		rule     treeRule
		exit     int
		messages string
	}{
		{[]fault.Code{"", ""}, treeRule{}, 0, ""},
		{[]fault.Code{"", fault.Busy, fault.Busy}, treeRule{}, 5, "failed for 2 of 3 directories in p/...: p/b (likewise p/c): busy in p/b"},
		{[]fault.Code{fault.Busy, fault.Fenced}, treeRule{}, 5, "failed for p/b: fenced in p/b\nfailed for 2 of 2 directories in p/...: p/a: busy in p/a"},
		{[]fault.Code{fault.Busy, fault.Timeout}, treeRule{}, 1, "failed for p/b: timeout in p/b\nfailed for 2 of 2 directories in p/...: p/a: busy in p/a"},
		{[]fault.Code{fault.Usage, fault.Usage}, treeRule{}, 2, "usage in p/a"},
		{[]fault.Code{"", fault.NotFound}, treeRule{mayLack: true}, 0, "skipped p/b: not_found in p/b\n"},
		{[]fault.Code{fault.NotFound}, treeRule{mayLack: true}, 3, "failed for 1 of 1 directory in p/...: p/a: not_found in p/a"},
	} {
		r := &treeRun{}
		r.scope, _ = admin.ParseScope("p/...")
		for i, code := range test.codes {
			m := &treeMember{Name: "p/" + "abc"[i:i+1]}
			if r.members = append(r.members, m); code != "" {
				m.err = failure(code, m.Name)
			}
		}
		var out, messages bytes.Buffer
		err := (&cli{Out: &out, Messages: &messages}).reportTree(r, test.rule)
		if err != nil {
			messages.WriteString(err.Error())
		}
		if fault.ExitCode(err) != test.exit || messages.String() != test.messages {
			t.Errorf("%q: exit code %d: %s", test.codes, fault.ExitCode(err), &messages)
		}
	}
}

func TestATreeHasOneMoment(t *testing.T) {
	var tree, one cobra.Command
	first, own := atFlag(&tree, ""), atFlag(&one, "")
	if err := errors.Join(tree.Flags().Set("at", "10m ago"), one.Flags().Set("at", "9m ago")); err != nil {
		t.Fatal(err)
	}
	m := treeMember{Name: "vms/...", run: &treeRun{flags: tree.Flags()}}
	if args := m.adapt(one.Flags(), []string{"vms/...@s", "x"}); *own != *first || *own == (flagvalue.PointInTime{}) || !slices.Equal(args, []string{"vms/.../@s", "x"}) {
		t.Errorf("%q at %v", args, own)
	}
}

func TestWhatTheResyncOfATreeTouches(t *testing.T) {
	replica := func(state, err string) overview.Mirror {
		return overview.Mirror{Role: events.Slave, State: state, Error: prose.Plain(err)}
	}
	damaged, quarantined := replica(overview.Errored, "bad checksum"), replica(overview.Replaying, "")
	damaged.Broken, quarantined.Quarantined = true, []api.Quarantine{{Image: "disk"}}
	for name, test := range map[string]struct {
		choice  resyncChoice
		state   overview.Mirror
		touched bool
	}{
		"healthy":             {resyncChoice{yields: true}, replica(overview.Replaying, ""), false},
		"paused":              {resyncChoice{}, overview.Mirror{Role: events.Slave, State: overview.Stopped, Paused: true}, false},
		"primary is dead":     {resyncChoice{}, replica(overview.Stalled, "no contact"), false},
		"full disk":           {resyncChoice{}, replica(overview.Errored, "no space"), false},
		"resyncing":           {resyncChoice{}, replica(overview.Resync, ""), false},
		"disconnected":        {resyncChoice{}, replica(overview.Disconnected, "trimmed"), true},
		"split":               {resyncChoice{}, replica(overview.SplitBrain, "diverged"), true},
		"quarantined":         {resyncChoice{}, quarantined, true},
		"primary is damaged":  {resyncChoice{}, replica(overview.Errored, "site east: run `tidemark mirror resync vms/a`"), false},
		"damaged":             {resyncChoice{}, damaged, true},
		"damaged, to be kept": {resyncChoice{mustKeep: true}, damaged, false},
		"primary":             {resyncChoice{}, overview.Mirror{Role: events.Master, State: overview.SplitBrain}, false},
	} {
		if why, err := test.choice.skip(test.state); (why == "" && err == nil) != test.touched {
			t.Errorf("%s: %q, %v", name, why, err)
		}
	}
	for _, peer := range []api.PeerCopy{{}, {Role: events.Slave}, {Role: events.Master, Other: true}, {Error: "no answer"}} {
		peer.Site = "west"
		for _, keep := range []string{"", "west"} {
			if why, err := skipWithoutSuccessor([]api.PeerCopy{peer}, keep); why == "" && err == nil {
				t.Errorf("a primary yields to %+v", peer)
			}
		}
	}
}
