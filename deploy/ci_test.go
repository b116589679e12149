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

// fakeSteps replaces each step of .ci/run by one that prints its name and its flags for reuse, and fails if $FAIL names it.
const fakeSteps = `
for f in $(compgen -A function step_); do eval "$f"'() { echo "ran $step${again[*]}"; [[ $step != "${FAIL-}" ]]; true; }'; done
go() { :; }
`

func TestWhichStepsRun(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	for _, tool := range []string{"bash", "setsid", "renice"} {
		if _, err := exec.LookPath(tool); err != nil {
			tier.Missing(t, tool+" is not installed")
		}
	}
	clone := t.TempDir()
	steps, err := os.ReadFile("../.ci/steps.sh")
	err = errors.Join(err, os.CopyFS(filepath.Join(clone, ".ci"), os.DirFS("../.ci")),
		os.WriteFile(filepath.Join(clone, ".ci/steps.sh"), append(steps, fakeSteps...), 0o600))
	if err != nil {
		t.Fatal(err)
	}
	run := func(command string) (steps []string) {
		cmd := exec.CommandContext(t.Context(), "bash", "-c", command)
		cmd.Dir, cmd.Env = clone, []string{"PATH=" + os.Getenv("PATH"), "TMPDIR=" + clone}
		out, err := cmd.CombinedOutput()
		if (err != nil) != strings.HasPrefix(command, "FAIL=") {
			t.Fatalf("%s: %v\n%s", command, err, out)
		}
		for line := range strings.Lines(string(out)) {
			if step, ok := strings.CutPrefix(line, "ran "); ok {
				steps = append(steps, strings.TrimSpace(step))
			}
		}
		return slices.Sorted(slices.Values(steps))
	}
	gate, full, release := run("bash .ci/run"), run("bash .ci/run full"), run("bash .ci/run release")
	for _, c := range []struct {
		command string
		want    []string
	}{
		{"FAIL=lint bash .ci/run", strings.Fields("format lint manual tools")},
		{"FAIL=fuzz bash .ci/run full", full},
		{"FAIL=hosts bash .ci/run full", full}, // in the background
		{"FAIL=versions bash .ci/run release", release},
		{"FAIL=s3 bash .ci/run s3 fuzz", []string{"s3"}},
		{"bash .ci/run --again s3", []string{"s3--again"}},
	} {
		if got := run(c.command); !slices.Equal(got, c.want) {
			t.Errorf("%s ran %v, want %v", c.command, got, c.want)
		}
	}
	for line := range strings.Lines(string(steps)) {
		name, _, _ := strings.Cut(line, "()")
		if step, ok := strings.CutPrefix(name, "step_"); ok && !slices.Contains(slices.Concat(gate, full, release), step) {
			t.Errorf("no run has step %s", step)
		}
	}
}
