package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
)

var foundByScenario = regexp.MustCompile(`\nFound by the scenario (\S+)\.`)

// findBugs tests the simulator. It puts each bug in, and demands that the scenario which its patch names fails, or else that
// the explorer finds it.
func (s *simulator) findBugs(ctx context.Context, patches []string) error {
	if len(patches) == 0 {
		patches = s.files("bugs/*.txtar")
	}
	sound, err := s.build(ctx, "")
	if err != nil {
		return err
	}
	var missed []string
	for _, patch := range patches {
		broken, err := s.build(ctx, patch)
		if err != nil {
			return err
		}
		description, err := os.ReadFile(patch)
		if err != nil {
			return err
		}
		var finding string
		if name := foundByScenario.FindSubmatch(description); name != nil {
			finding, err = s.findByScenario(ctx, broken, string(name[1]))
		} else {
			finding, err = s.findByExploring(ctx, sound, broken, string(description))
		}
		if err != nil {
			return err
		}
		if finding == "" {
			finding, missed = "NOT FOUND", append(missed, nameOf(patch))
		}
		fmt.Printf("%s: %s\n", nameOf(patch), finding)
	}
	if len(missed) > 0 {
		return fmt.Errorf("the simulator has missed %s", strings.Join(missed, ", "))
	}
	return nil
}

// findByScenario plays one of the gate's scenarios, which all pass without the bug.
func (s *simulator) findByScenario(ctx context.Context, broken player, name string) (finding string, _ error) {
	scenario, err := readScenario(filepath.Join(s.root, "e2e", "sim", "scenarios", name+".txt"))
	if err != nil {
		return "", err
	}
	r, err := broken.play(ctx, scenario)
	return r.finding, err
}

// findByExploring explores until a scenario fails that passes without the bug. The finding must have the rule that the patch
// names, because a rare failure of another cause passes that control too.
func (s *simulator) findByExploring(ctx context.Context, sound, broken player, description string) (finding string, _ error) {
	t, err := s.search(ctx, broken, func(t tally) bool { return finding == "" && t.cpu < s.duration }, func(seed uint64, r result) error {
		if !strings.Contains(description, "\nFound as "+r.rule()+".") {
			return nil
		}
		control, err := sound.play(ctx, r.scenario)
		if err == nil && control.finding == "" && finding == "" {
			finding = fmt.Sprintf("seed %d: %s", seed, r.finding)
		}
		return err
	})
	if finding != "" {
		finding = fmt.Sprintf("after %d seeds and %.0f s of CPU time, %s", t.seeds, t.cpu.Seconds(), finding)
	}
	return finding, err
}
