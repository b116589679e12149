// Command player plays the scenario on its standard input in simulated time, and prints the timeline. The command in
// e2e/sim builds and starts it.
package main

import (
	"fmt"
	"io"
	"os"
	"strings"

	"tidemark/e2e/sim/check"
	"tidemark/e2e/sim/kernel"
	"tidemark/e2e/sim/script"
	"tidemark/e2e/sim/world"
	"tidemark/internal/base/prose"
)

func main() {
	text, err := io.ReadAll(os.Stdin)
	if err != nil {
		fail(0, "player: "+err.Error())
	}
	scenario, err := script.Parse(string(text))
	if err == nil {
		err = kernel.Run(scenario.Seed, func(k *kernel.Kernel) int { play(k, scenario); return 0 })
	}
	fail(0, "player: "+err.Error())
}

// fail ends the program at the first finding, because later ones may only follow from it.
func fail(line int, finding string) {
	fmt.Printf("%s%d %s\n", script.FailurePrefix, line, strings.ReplaceAll(finding, "\n", " | "))
	os.Exit(1)
}

// player is the state of a scenario between two steps.
type player struct {
	inbox      *world.Inbox // nil before its step
	world      *world.World
	checker    *check.Checker
	variables  map[string]string
	last       *world.Process // the command whose output the next steps look at
	background []func() error // each waits for a command
}

func play(k *kernel.Kernel, scenario script.Scenario) {
	w, err := world.New(k, os.Stdout)
	if err != nil {
		fail(0, "player: "+err.Error())
	}
	var step script.Step
	p := &player{world: w, variables: map[string]string{}, last: new(world.Process)}
	p.checker = check.New(w, func(finding string) { fail(step.Line, finding) })
	for _, step = range scenario.Steps {
		for name, value := range p.variables {
			step = step.With(name, value)
		}
		for _, h := range w.Hosts { // last, because a variable may name the host
			step = step.With(h.Name+"-data", h.Flag("--data"))
		}
		w.Logf(fmt.Sprint("line ", step.Line), "> %s", prose.Words(step.Words...))
		if err := p.do(step.Words); err != nil {
			fail(step.Line, "step: "+err.Error())
		}
	}
	if err := p.join(); err != nil {
		fail(step.Line, "step: "+err.Error())
	}
}
