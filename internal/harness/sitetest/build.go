package sitetest

import (
	"fmt"
	"os/exec"
	"strings"
)

// Build compiles the program to target, with the race detector if the tests have it. It
// shares the tests' compiled packages, and leaves out debug information to link faster.
func Build(target string, tags ...string) error {
	args := []string{"build", "-ldflags=-w", "-tags=" + strings.Join(tags, ","), "-o", target}
	if RaceDetector {
		args = append(args, "-race")
	}
	if out, err := exec.Command("go", append(args, "tidemark/cmd/tidemark")...).CombinedOutput(); err != nil {
		return fmt.Errorf("%w: %s", err, out)
	}
	return nil
}
