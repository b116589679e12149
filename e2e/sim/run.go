package main

import (
	"context"
	"fmt"
	"os"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"tidemark/e2e/sim/script"
)

// run plays the scenarios in some files.
func (s *simulator) run(ctx context.Context, files []string) (err error) {
	if len(files) == 0 {
		files = append(s.files("scenarios/*.txt"), s.files("known/*.txt")...)
	}
	scenarios := make([]string, len(files))
	for i, file := range files {
		if scenarios[i], err = readScenario(file); err != nil {
			return err
		}
		if s.seed != 0 {
			scenarios[i] += fmt.Sprintf("\nseed %d\n", s.seed)
		}
	}
	p, err := s.build(ctx, s.patch)
	if err != nil {
		return err
	}
	var failed atomic.Int64
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(s.jobs)
	for i, file := range files {
		group.Go(func() error {
			r, err := p.play(ctx, scenarios[i])
			if err != nil {
				return err
			}
			if s.verbose {
				fmt.Printf("%s", r.timeline)
			}
			outcome := outcomeOf(&r)
			if r.finding != "" {
				failed.Add(1)
				return s.reportFailure(nameOf(file), r)
			}
			fmt.Printf("%-5s %s (%.1f s)\n", outcome, nameOf(file), r.cpu.Seconds())
			return nil
		})
	}
	if err := group.Wait(); err != nil || failed.Load() == 0 {
		return err
	}
	return fmt.Errorf("%d of %d scenarios have failed", failed.Load(), len(files))
}

func readScenario(file string) (string, error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return "", err
	}
	if _, err := script.Parse(string(text)); err != nil {
		return "", fmt.Errorf("%s: %w", file, err)
	}
	return string(text), nil
}

// outcomeOf reverses the result for the scenario of a known fault, which must fail as it says.
func outcomeOf(r *result) string {
	fault, err := parseKnownFault(r.scenario)
	switch {
	case err != nil:
		r.finding = err.Error()
	case fault.finding == nil:
		return "ok"
	case fault.explains(*r):
		r.finding = ""
	case r.finding == "" && fault.rare:
		return "rare"
	case r.finding == "":
		r.finding = "this known fault does not show; if it is fixed, move the file to scenarios and remove its patterns"
	}
	return "known"
}
