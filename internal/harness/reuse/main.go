// Command reuse runs a check of the CI, unless it has passed with the same inputs. It needs Linux and git, and starts in
// the root of the clone. docs/internals/ci.md explains the rule.
//
// No list says what a check reads. It runs in a copy of the clone, where the kernel reports each file and folder that
// any of its processes opens. A pass is stored with the digests of those, under a key of all that cannot be observed.
package main

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"strings"
	"syscall"
)

const usage = `usage: reuse [-again] test FLAG... -- PACKAGE...      go test -json; each package depends on its imports, and what it opens
       reuse [-again] run COMMAND...                  it depends on what it opens, and cannot write to the clone
       reuse [-again] whole PATTERN... -- COMMAND...  it depends on the commit, all files, and those that match a pattern
`

// session is one invocation of the command.
type session struct {
	root   string // of the clone
	passes passes
	out    io.Writer
}

func main() {
	again := flag.Bool("again", false, "run also what has passed")
	flag.Usage = func() { fmt.Fprint(os.Stderr, usage); flag.PrintDefaults() }
	flag.Parse()
	if flag.NArg() < 2 {
		flag.Usage()
		os.Exit(2)
	}
	err := execute(flag.Arg(0), flag.Args()[1:], *again)
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.Exited() {
		os.Exit(exit.ExitCode()) // the check has said why
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "reuse:", err)
		os.Exit(1)
	}
}

func execute(verb string, args []string, again bool) error {
	if verb == observeVerb {
		return observeTest(args[0], args[1:])
	}
	root, err := os.Getwd()
	if err != nil {
		return err
	}
	s := session{root: root, out: os.Stdout}
	if s.passes, err = openPasses(root, again); err != nil {
		return err
	}
	split := slices.Index(args, "--")
	switch {
	case verb == "run":
		return s.run(args)
	case verb == "test" && split >= 0:
		return s.test(args[:split], args[split+1:])
	case verb == "whole" && split >= 0 && split+1 < len(args):
		return s.whole(args[:split], args[split+1:])
	}
	flag.Usage()
	return errors.New("wrong arguments")
}

// surviveSignals is called when a check starts. A signal ends the check too, and the copies must then be removed.
func surviveSignals() {
	signal.Notify(make(chan os.Signal, 1), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
}

// command prepares a program that has the environment of checks, and this one's output.
func command(folder string, words ...string) *exec.Cmd {
	cmd := exec.Command(words[0], words[1:]...)
	cmd.Dir, cmd.Env = folder, append(environment(), "PWD="+folder)
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	return cmd
}

// output runs a program, and returns what it has printed.
func output(folder string, words ...string) (string, error) {
	var out strings.Builder
	cmd := command(folder, words...)
	cmd.Stdout = &out
	if err := cmd.Run(); err != nil {
		return "", fmt.Errorf("%s %s: %w", words[0], words[1], err)
	}
	return strings.TrimSuffix(out.String(), "\n"), nil
}
