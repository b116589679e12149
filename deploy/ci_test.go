package deploy_test

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"tidemark/internal/harness/sitetest/tier"
)

// fakeSteps replaces each step of .ci/run by one that prints its name, and fails if $FAIL names it.
const fakeSteps = `
for f in $(compgen -A function step_); do eval "$f"'() { echo "ran $step"; [[ $step != "${FAIL-}" ]]; true; }'; done
go() { :; }
lower_priority() { :; }
`

func TestFullRunResumes(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	for _, tool := range []string{"bash", "git", "sha256sum", "setsid"} {
		if _, err := exec.LookPath(tool); err != nil {
			tier.Missing(t, tool+" is not installed")
		}
	}
	script, err := os.ReadFile("../.ci/run")
	functions, rest, ok := strings.Cut(string(script), "\nreport() {")
	if err != nil || !ok {
		t.Fatalf("no place for the fake steps: %v", err)
	}
	clone, home := t.TempDir(), t.TempDir()
	err = errors.Join(os.Mkdir(filepath.Join(clone, ".ci"), 0o700),
		os.WriteFile(filepath.Join(clone, ".ci/run"), []byte(functions+fakeSteps+"report() {"+rest), 0o600))
	if err != nil {
		t.Fatal(err)
	}
	run := func(command string) (steps []string) {
		cmd := exec.CommandContext(t.Context(), "bash", "-c", command)
		cmd.Dir, cmd.Env = clone, []string{"PATH=" + os.Getenv("PATH"), "HOME=" + home, "TMPDIR=" + home, "GIT_CONFIG_NOSYSTEM=1"}
		out, err := cmd.CombinedOutput()
		if (err != nil) != strings.HasPrefix(command, "FAIL=") {
			t.Fatalf("%s: %v\n%s", command, err, out)
		}
		for line := range strings.Lines(string(out)) {
			if step, ok := strings.CutPrefix(line, "ran "); ok {
				steps = append(steps, strings.TrimSpace(step))
			}
		}
		return steps
	}
	const commit = "git add . && git -c user.name=test -c user.email=test@localhost commit -qm test"
	gate, all := run("git init -q && bash .ci/run"), run("bash .ci/run full && "+commit)
	always := all[:slices.Index(all, "deb")+1]
	for _, c := range []struct {
		command string
		want    []string
	}{
		{"FAIL=fuzz bash .ci/run full", all},
		{"bash .ci/run full", slices.Concat(always, []string{"fuzz", "promises", "sim"})},
		{"FAIL=vet bash .ci/run", gate[:slices.Index(gate, "vet")+1]},
		{"FAIL=ceph bash .ci/run release", strings.Fields("tools package early ceph versions apparmor kubernetes sim_bugs")},
		{"bash .ci/run release", strings.Fields("tools package ceph")},
		{"bash .ci/run", gate},
		{"FAIL=s3 bash .ci/run s3", []string{"s3"}},
		{"bash .ci/run full", slices.Concat(always, []string{"s3", "promises", "sim"})},
		{"FAIL=sim_long bash .ci/run sim_long", []string{"sim_long"}},
		{"FAIL=sim_long bash .ci/run full", slices.Concat(always, []string{"promises", "sim", "sim_long"})}, // in the background
		{"TIDEMARK_SWEEP=all bash .ci/run full", all},
		{"touch new && bash .ci/run full", all},
		{commit + " && bash .ci/run full", all},
	} {
		if got := run(c.command); !slices.Equal(got, c.want) {
			t.Errorf("%s ran %v, want %v", c.command, got, c.want)
		}
	}
}
