package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"tidemark/internal/harness/sitetest/tier"
)

// roleVariable makes the test binary the program.
const roleVariable = "REUSE_TEST_PROGRAM"

func TestMain(m *testing.M) {
	if os.Getenv(roleVariable) != "" {
		main()
		return
	}
	os.Exit(m.Run())
}

// clone is a repository in which the program runs.
type clone struct {
	t    *testing.T
	root string
}

func newClone(t *testing.T, files map[string]string) clone {
	tier.Medium(t)
	t.Parallel()
	if _, err := exec.LookPath("git"); err != nil {
		tier.Missing(t, "git is not installed")
	}
	c := clone{t, t.TempDir()}
	for name, text := range files {
		if err := writeFile(filepath.Join(c.root, name), []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	c.must("git init -q && commit")
	return c
}

// try runs a script, which has the commands reuse and commit.
func (c clone) try(script string) (string, error) {
	const functions = `reuse() { "$0" "$@"; }
		commit() { git add . && git -c user.name=test -c user.email=test@localhost commit -q --allow-empty -m test; }
	`
	self, err := os.Executable()
	if err != nil {
		return "", err
	}
	cmd := exec.CommandContext(c.t.Context(), "bash", "-ec", functions+script, self)
	cmd.Dir, cmd.Env = c.root, append(os.Environ(), roleVariable+"=1", "GIT_CONFIG_GLOBAL=/dev/null", "GIT_CONFIG_NOSYSTEM=1")
	out, err := cmd.CombinedOutput()
	return string(out), err
}

func (c clone) must(script string) string {
	c.t.Helper()
	out, err := c.try(script)
	if err != nil {
		c.t.Fatalf("%s: %v\n%s", script, err, out)
	}
	return out
}

// testOf returns the source of a package whose test evaluates an expression, which returns an error.
func testOf(name, imports, expression string) string {
	return fmt.Sprintf("package %s\nimport (\"testing\"; %s)\nfunc TestIt(t *testing.T) { if err := %s; err != nil { t.Fatal(err) } }\n",
		name, imports, expression)
}

func TestAPackageRunsAgainOnlyIfItsInputsChange(t *testing.T) {
	c := newClone(t, map[string]string{
		"go.mod":                  "module example\ngo 1.27\n",
		"docs/page.md":            "A sentence.\n",
		"docs/other.md":           "A sentence.\n",
		"program/main.go":         "package main\nimport _ \"example/service\"\nfunc main() {}\n",
		"service/service.go":      "package service\nimport _ \"embed\"\n//go:embed words.txt\nvar words string\nvar Err error\n",
		"service/words.txt":       "words\n",
		"service/service_test.go": testOf("service", "", "Err"),
		"user/user_test.go":       testOf("user", `"example/service"`, "service.Err"),
		"pages/pages_test.go":     testOf("pages", `"os/exec"`, `exec.Command("grep", "-q", "sentence", "../docs/page.md").Run()`),
		"e2e/e2e_test.go": testOf("e2e", `"os/exec"`, "built") + // before the tests begin
			`var built = exec.Command("go", "run", "example/program").Run()`,
	})
	const test = "reuse test -- ./..."
	for _, step := range []struct{ script, ran, failed string }{
		{script: test, ran: "e2e pages service user"},
		{script: "commit; echo More. >>docs/other.md; TIDEMARK_TEST_LOGS=elsewhere " + test},
		{script: "echo More. >>docs/page.md; " + test, ran: "pages"},
		{script: "echo // more >>service/service.go; " + test, ran: "e2e service user"},
		{script: "echo more >>service/words.txt; reuse test -- ./user", ran: "user"},
		{script: "echo // more >>user/user_test.go; reuse test -- ./user ./pages", ran: "user"},
		{script: "echo package service >service/new.go; reuse test -- ./user ./pages", ran: "user"},
		{script: "echo // more >>go.mod; reuse test -- ./pages", ran: "pages"},
		{script: "reuse test -tags=long -- ./pages", ran: "pages"},
		{script: "CI_MACHINE=another reuse test -- ./pages", ran: "pages"},
		{script: "echo Wrong. >docs/page.md; reuse test -- ./pages", failed: "pages"},
		{script: "reuse test -- ./pages", failed: "pages"},
	} {
		out, err := c.try(step.script)
		ran, failed := outcomes(t, out)
		if ran != step.ran || failed != step.failed || (err != nil) != (failed != "") {
			t.Fatalf("%s: %q ran and passed, and %q failed (%v); want %q and %q\n%s", step.script, ran, failed, err, step.ran, step.failed, out)
		}
	}
}

// outcomes returns the packages that have run and passed, and those that have failed. A reused one must name its test.
func outcomes(t *testing.T, events string) (ran, failed string) {
	seen := map[event]bool{}
	results := map[string][]string{}
	for line := range strings.Lines(events) {
		var e event
		if json.Unmarshal([]byte(line), &e) != nil {
			continue
		}
		seen[e] = true
		if e.Test != "" || seen[event{Action: "output", Package: e.Package, Output: "ok  \t" + e.Package + "\t(cached)\n"}] {
			continue
		}
		results[e.Action] = append(results[e.Action], path.Base(e.Package))
	}
	for e := range seen {
		if e.Action == "pass" && !seen[event{Action: "pass", Package: e.Package, Test: "TestIt"}] {
			t.Errorf("%s has passed without its test", e.Package)
		}
	}
	sorted := func(names []string) string { return strings.Join(slices.Sorted(slices.Values(names)), " ") }
	return sorted(results["pass"]), sorted(results["fail"])
}

// expect runs each script and then a check, which prints "ran".
func (c clone) expect(check string, steps [][2]string) {
	c.t.Helper()
	for _, step := range steps {
		out := c.must(step[0] + "\n" + check)
		if got := strings.TrimSuffix(strings.Fields(out)[0], ":"); got != step[1] {
			c.t.Fatalf("after %q the check was not %s:\n%s", step[0], step[1], out)
		}
	}
}

func TestACommandDependsOnWhatItOpens(t *testing.T) {
	c := newClone(t, map[string]string{"read": "", "unread": "", "e2e/sim/a.txt": "", "script": "#!/bin/sh\n", ".gitignore": "ignored\n"})
	c.must("chmod +x script")
	c.expect(`reuse run sh -ec 'cat read e2e/sim/*.txt >/dev/null; ./script; test ! -e ignored; echo ran'`, [][2]string{
		{"", "ran"},
		{"echo more >>unread; touch read ignored new.go; commit; export SSH_TTY=another", "reused"},
		{"echo more >>read", "ran"},
		{"echo '# more' >>script", "ran"},
		{"touch e2e/sim/b.txt", "ran"},
		{"rm e2e/sim/a.txt", "ran"},
		{"touch looked-for", "ran"},
		{"", "reused"},
		{"export TIDEMARK_SWEEP=all", "ran"},
	})
}

func TestACommandSeesReleasesButNotTheCommit(t *testing.T) {
	c := newClone(t, map[string]string{"file": ""})
	c.must(`reuse run git archive -o /dev/null "$(git rev-parse HEAD)"`)
	if out, err := c.try("reuse run git rev-parse --verify HEAD"); err == nil {
		t.Errorf("the commit is %s", out)
	}
}

func TestAFailureOutweighsAPass(t *testing.T) {
	c := newClone(t, map[string]string{"file": ""})
	const check = ` run test ! -e "$PWD/.git/fail"`
	c.must("reuse" + check + "; touch .git/fail; reuse" + check)
	for _, script := range []string{"reuse -again" + check, "reuse" + check} {
		_, err := c.try(script)
		if _, failed := errors.AsType[*exec.ExitError](err); !failed {
			t.Errorf("%s: %v", script, err)
		}
	}
}

func TestAWholeCheckDependsOnEverything(t *testing.T) {
	c := newClone(t, map[string]string{"unread": "", ".gitignore": "dist\n"})
	c.expect(`reuse whole 'dist/*' -- sh -ec 'mkdir -p dist; touch dist/system; echo ran; ! test -e .git/edit || echo more >>unread'`, [][2]string{
		{"", "ran"},
		{"", "reused"},
		{"echo more >>unread", "ran"},
		{"commit", "ran"},
		{"git tag v1.0.0", "ran"},
		{"echo more >>dist/system", "ran"},
		{"", "reused"},
		{"touch .git/edit dist/package", "ran"},
		{"rm .git/edit; git checkout -q unread", "ran"}, // the files were edited during the last run
	})
}
