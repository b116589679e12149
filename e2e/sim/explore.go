package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"tidemark/e2e/sim/explorer"
)

var (
	faultStep   = regexp.MustCompile(`(?m)^(kill|powercut|reboot|restart|stop|freeze|cut|slow|reset|syncs \S+ [^w]|fill|unmount|interrupt|clock \S+ [+-])`)
	commandStep = regexp.MustCompile(`(?m)^try (\S+:|virsh) `)
)

// tally sums up an exploration.
type tally struct {
	seeds            uint64 // that have begun
	faults, commands int
	cpu              time.Duration
	known            map[string]int
}

// search plays one seed after the other while more says so, and passes on each finding that no known fault explains. It
// calls only one of the two functions at a time.
func (s *simulator) search(ctx context.Context, p player, more func(tally) bool, found func(seed uint64, r result) error) (tally, error) {
	if s.seed == 0 {
		s.seed = uint64(time.Now().UnixMilli())
	}
	var mu sync.Mutex
	t := tally{known: map[string]int{}}
	group, ctx := errgroup.WithContext(ctx)
	for range s.jobs {
		group.Go(func() (err error) {
			mu.Lock()
			defer mu.Unlock()
			for err == nil && more(t) {
				seed := s.seed + t.seeds
				t.seeds++
				mu.Unlock()
				var r result
				r, err = p.play(ctx, explorer.Generate(seed))
				mu.Lock()
				r.scenario = r.played()
				if s.verbose {
					fmt.Printf("seed %d (%.1f s) %s\n", seed, r.cpu.Seconds(), cmp.Or(s.knownAs(r), r.rule(), "ok"))
				}
				t.cpu += r.cpu
				t.faults += len(faultStep.FindAllString(r.scenario, -1))
				t.commands += len(commandStep.FindAllString(r.scenario, -1))
				if name := s.knownAs(r); name != "" {
					t.known[name]++
				} else if err == nil && r.finding != "" {
					err = found(seed, r)
				}
			}
			return err
		})
	}
	err := group.Wait()
	return t, err
}

func (s *simulator) explore(ctx context.Context, args []string) error {
	if len(args) > 0 {
		return errors.New("explore takes only flags, such as --for 10m")
	}
	p, err := s.build(ctx, s.patch)
	if err != nil {
		return err
	}
	var (
		began    = time.Now()
		findings int
		last     result
		name     string
	)
	t, err := s.search(ctx, p, func(t tally) bool {
		return (findings == 0 || s.keepGoing) && (t.seeds < s.seeds || s.seeds == 0 && time.Since(began) < s.duration)
	}, func(seed uint64, r result) error {
		findings, last, name = findings+1, r, fmt.Sprint("seed-", seed)
		return s.reportFailure(name, r)
	})
	fmt.Printf("seeds: %d, from %d; faults: %d; commands: %d; CPU time: %.0f s\n", t.seeds, s.seed, t.faults, t.commands, t.cpu.Seconds())
	for _, name := range slices.Sorted(maps.Keys(t.known)) {
		fmt.Printf("%5d ended at the known fault %s\n", t.known[name], name)
	}
	if err != nil || findings == 0 {
		return err
	}
	if !s.keepGoing {
		err = s.shortenFailure(ctx, p, name, last)
	}
	return errors.Join(fmt.Errorf("new findings: %d", findings), err)
}

func (s *simulator) shortenFile(ctx context.Context, files []string) error {
	if len(files) != 1 {
		return errors.New("shorten takes one file")
	}
	scenario, err := readScenario(files[0])
	if err != nil {
		return err
	}
	p, err := s.build(ctx, s.patch)
	if err != nil {
		return err
	}
	r, err := p.play(ctx, scenario)
	if err != nil {
		return err
	}
	if r.finding == "" {
		return fmt.Errorf("%s does not fail", files[0])
	}
	return s.shortenFailure(ctx, p, nameOf(files[0]), r)
}

// shortenFailure prints the shortest scenario that it finds to break the same rule.
func (s *simulator) shortenFailure(ctx context.Context, p player, name string, best result) error {
	fmt.Printf("shortening %s, for up to %s\n", name, s.shorten)
	ctx, cancel := context.WithTimeout(ctx, s.shorten)
	defer cancel()
	explorer.Shorten(best.played(), func(scenario string) bool {
		r, err := p.play(ctx, scenario)
		same := err == nil && r.rule() == best.rule() && s.knownAs(r) == s.knownAs(best) &&
			(r.rule() != "step" || r.finding == best.finding)
		if same {
			best = r
		}
		return same
	})
	best.scenario = best.played()
	fmt.Printf("\n%s\n", best.scenario)
	return s.reportFailure(name+"-short", best)
}
