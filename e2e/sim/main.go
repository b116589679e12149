// Command sim tests whole sites in simulated time. README.md explains it.
package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/pflag"

	"tidemark/e2e/sim/explorer"
	"tidemark/internal/base/lists"
)

const usage = `usage: go run ./e2e/sim COMMAND [FLAGS] [FILE...]

  run [FILE...]   play scenarios; by default those in e2e/sim/scenarios and e2e/sim/known
  explore         play random scenarios, and shorten the first that fails
  show            print the explorer's scenario for --seed
  shorten FILE    leave out the steps that a failure does not need
  bugs [FILE...]  put bugs in, and demand that each is found; by default those in e2e/sim/bugs

`

// simulator is one invocation of the command.
type simulator struct {
	root  string // of the module
	work  string // a temporary folder
	known []knownFault

	patch, logs        string
	verbose, keepGoing bool
	jobs               int
	seed, seeds        uint64
	duration, shorten  time.Duration
}

func main() {
	var s simulator
	flags := s.flags()
	commands := map[string]func(context.Context, []string) error{
		"run": s.run, "explore": s.explore, "shorten": s.shortenFile, "bugs": s.findBugs,
		"show": func(context.Context, []string) error { _, err := fmt.Print(explorer.Generate(s.seed)); return err },
	}
	_ = flags.Parse(os.Args[1:]) // it exits after an error
	command := commands[flags.Arg(0)]
	if command == nil || s.jobs < 1 {
		flags.Usage()
		os.Exit(2)
	}
	if err := s.execute(command, flags.Args()[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "sim:", err)
		os.Exit(1)
	}
}

func (s *simulator) flags() *pflag.FlagSet {
	f := pflag.NewFlagSet("sim", pflag.ExitOnError)
	f.Usage = func() { fmt.Fprint(os.Stderr, usage, f.FlagUsages()) }
	f.BoolVarP(&s.verbose, "verbose", "v", false, "run: print each timeline; explore: list each seed")
	f.DurationVar(&s.duration, "for", 10*time.Minute, "explore: for how long; bugs: the CPU time for each")
	f.Uint64Var(&s.seed, "seed", 0, "explore, bugs: the first seed (default: a new one); run: replaces the files' seeds")
	f.Uint64Var(&s.seeds, "seeds", 0, "explore: play this many seeds, however long that takes")
	f.BoolVar(&s.keepGoing, "keep-going", false, "explore: go on after a finding, and shorten none")
	f.DurationVar(&s.shorten, "shorten-for", 2*time.Minute, "how long to try to shorten a scenario")
	f.IntVar(&s.jobs, "jobs", runtime.GOMAXPROCS(0), "how many scenarios to play at a time")
	f.StringVar(&s.patch, "patch", "", "build Tidemark with the changes in this `file`, like those in e2e/sim/bugs")
	f.StringVar(&s.logs, "logs", cmp.Or(os.Getenv("TIDEMARK_TEST_LOGS"), filepath.Join(os.TempDir(), "tidemark-sim")),
		"the `folder` for failed scenarios and their timelines")
	return f
}

func (s *simulator) execute(command func(context.Context, []string) error, args []string) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	root, err := exec.CommandContext(ctx, "go", "list", "-m", "-f", "{{.Dir}}", "tidemark").Output()
	if err != nil {
		return fmt.Errorf("run this in a checkout of Tidemark: go list: %w", err)
	}
	s.root = strings.TrimSpace(string(root))
	if s.known, err = readKnownFaults(s.files("known/*.txt")); err != nil {
		return err
	}
	if s.work, err = os.MkdirTemp("", "tidemark-sim-"); err != nil {
		return err
	}
	return errors.Join(command(ctx, args), os.RemoveAll(s.work))
}

// files returns the files of e2e/sim that match a constant pattern.
func (s *simulator) files(pattern string) []string {
	folder := filepath.Join(s.root, "e2e", "sim")
	names, _ := fs.Glob(os.DirFS(folder), pattern) // it fails only for a malformed pattern
	return lists.Map(names, func(name string) string { return filepath.Join(folder, name) })
}

func nameOf(file string) string { return strings.TrimSuffix(filepath.Base(file), filepath.Ext(file)) }
