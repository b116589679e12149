package main

import (
	"context"
	"fmt"
	"os"
	"strings"
)

// findBugs tests the explorer. It puts each old bug back, and explores until a scenario fails that passes without the bug.
// The finding must have the rule that the patch names, because a rare failure of another cause passes that control too.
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
		t, err := s.search(ctx, broken, func(t tally) bool { return finding == "" && t.cpu < s.duration }, func(seed uint64, r result) error {
			if !strings.Contains(string(description), "\nFound as "+r.rule()+".") {
				return nil
			}
			control, err := sound.play(ctx, r.scenario)
			if err == nil && control.finding == "" && finding == "" {
				finding = fmt.Sprintf("seed %d: %s", seed, r.finding)
			}
			return err
		})
		if err != nil {
			return err
		}
		if finding == "" {
			finding, missed = "NOT FOUND", append(missed, nameOf(patch))
		}
		fmt.Printf("%s, after %d seeds and %.0f s of CPU time: %s\n", nameOf(patch), t.seeds, t.cpu.Seconds(), finding)
	}
	if len(missed) > 0 {
		return fmt.Errorf("the explorer has missed %s", strings.Join(missed, ", "))
	}
	return nil
}
