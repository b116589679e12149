package cli

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/prose"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
)

// The commands run at west's host. A script stands in for ssh, and runs its command at east's.
func TestMovesBothWaysWithAnSSHLogin(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	u, bin := shellUser{t, t.TempDir()}, t.TempDir()
	hostOf := func(site string) string {
		s := startServe(t, "--data", t.TempDir(), "--site", site, "--listen", "127.0.0.2:0")
		return "export PATH=" + bin + ":$PATH TIDEMARK_NATS_URL=" + s.values["nats"] + "; "
	}
	east, west := hostOf("east"), hostOf("west")
	ssh := func(script string) {
		if err := os.WriteFile(filepath.Join(bin, "ssh"), []byte("#!/bin/sh\n"+script), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	ssh(east + `echo Welcome; for last; do :; done; exec $last`)
	u.must(west + `set -e; tidemark context add east --ssh root@east
		tidemark --context east pool create vms
		tidemark --context east image create vms/a/disk --size 1MiB
		tidemark --context east mirror peer create-token vms | tidemark mirror peer import-token vms
		tidemark failover vms
		tidemark --context east failback vms
		tidemark --context east snap create vms/a@writable`)
	if files := u.must(`ls "$XDG_CONFIG_HOME/tidemark/context/east"`); files != "ca.pem\ncontext.json\n" {
		t.Errorf("the context has %q", files)
	}
	ssh(east + `sleep 1.5; for last; do :; done; tee ` + bin + `/challenges | $last`) // a slow login
	u.must(west + "tidemark failover --force --dry-run vms && test -s " + bin + "/challenges")
	ssh("echo Permission denied >&2; exit 255")
	if code, _, messages := u.run(west + "tidemark --context east status"); code != 6 || !strings.Contains(messages, "ssh root@east: Permission denied") {
		t.Errorf("without the login: exit code %d: %s", code, messages)
	}
	u.must(west + "tidemark failover --force vms")
}

func TestMoveReplacesOnlyASelectedLesserContextOfThisMachine(t *testing.T) {
	tier.Long(t)
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	local := startServe(t, "--data", t.TempDir(), "--site", "west", "--listen", "127.0.0.2:0").values["nats"]
	_, token, _ := tidemark(t, "", "access", "invite", "drill", "--nats-url", local)
	expect(t, token, "context add drill --token-file -", 0, "--context drill$")
	commandAt := func(address string) *cli {
		c := &cli{timeouts: testTimeouts(t)}
		newRoot(c)
		c.Messages, c.natsURL = new(strings.Builder), address
		return c
	}
	if remark := commandAt(local).unselected(); strings.Contains(remark, "context use") {
		t.Error(remark)
	}
	expect(t, "", "context use drill", 0, "warning: the role drill")
	if c := commandAt(local); c.chooseOperator(t.Context(), false) != nil || c.clientConfig().URL != local {
		t.Errorf("the move uses %+v", c.clientConfig())
	}
	north := startServe(t, "--data", t.TempDir(), "--site", "north", "--listen", "127.0.0.2:0").values["nats"]
	if commandAt(north).chooseOperator(t.Context(), false) == nil {
		t.Error("the move goes to another site")
	}
	t.Setenv("TIDEMARK_CONTEXT", "drill")
	if commandAt(local).chooseOperator(t.Context(), false) == nil {
		t.Error("a named context is replaced")
	}
}

func TestMalformedSSHLoginIsRefused(t *testing.T) {
	t.Setenv("PATH", t.TempDir()) // which has no ssh
	for _, login := range []string{"root@", "-v", "root:password@east", "http://east", "east:port"} {
		expect(t, "", "context add east --ssh="+login, 2, "write the ssh login as")
	}
}

func TestStatusOffersADrilledPlan(t *testing.T) {
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	file := filepath.Join(t.TempDir(), "nightly.toml")
	if err := os.WriteFile(file, []byte("scope = 'vms'"), 0o600); err != nil {
		t.Fatal(err)
	}
	rememberDrilled("nightly", file, true)
	const offer = "tidemark failback vms"
	for drilled, want := range map[string]string{"nightly": "tidemark failback --plan " + file + " vms", "elsewhere": offer} {
		c, messages := new(cli), new(strings.Builder)
		c.Messages, c.Redirect = messages, prose.Text.String
		c.offerPlans(t.Context(), siteStatus{steps: hints.Line{hints.Here("failback", "vms")}, Drills: []api.PlanDrills{{Plan: drilled}}})
		if got := c.Redirect(prose.Read(offer)); got != want || strings.Contains(messages.String(), "--plan") != (want == offer) {
			t.Errorf("after a drill of %s: %s\n%s", drilled, got, messages)
		}
	}
}

func TestStatusPrefersThePlanThatHasPassed(t *testing.T) {
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	const offer = "tidemark failback vms"
	var want string
	for _, drill := range []struct{ passed, offered bool }{{false, true}, {true, true}, {false, false}} {
		file := filepath.Join(t.TempDir(), "nightly.toml")
		if err := os.WriteFile(file, []byte("scope = 'vms'"), 0o600); err != nil {
			t.Fatal(err)
		}
		if rememberDrilled("nightly", file, drill.passed); drill.offered {
			want = file
		}
		c, messages := new(cli), new(strings.Builder)
		c.Messages, c.Redirect = messages, prose.Text.String
		drills := []api.PlanDrills{{Plan: "nightly", Last: &events.DrillResult{Passed: drill.passed}}}
		c.offerPlans(t.Context(), siteStatus{steps: hints.Line{hints.Here("failback", "vms")}, Drills: drills})
		if got := c.Redirect(prose.Read(offer)); !strings.Contains(got, want) || strings.Contains(messages.String(), "failed") == drill.passed {
			t.Errorf("%+v: %s\n%s", drill, got, messages)
		}
	}
}
