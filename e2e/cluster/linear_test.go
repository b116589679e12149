//go:build medium || long

package cluster_test

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/seeded"
	"tidemark/internal/harness/sitetest/tier"
)

// TestLinearizable lets several connections read, write, discard and zero the same few registers concurrently, kills
// the site under them, continues, and checks the whole history. Every read of a register must return the last write, in
// one order that agrees with the times of all requests and answers. That also holds across kills, at each of which an
// unanswered write either took effect or never will.
func TestLinearizable(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	sitetest.ProductionTimeouts(t)
	s := harness.StartSite(t, "east")
	s.CreateImage("vms/linear/a", "2MiB", "--object-size", "1MiB")
	began, rounds := time.Now(), 0
	for long := harness.CourseTime(t); rounds < 2 || time.Since(began) < long; rounds++ {
		h := &harness.History{Began: time.Now(), Next: uint64(rounds) << 32}
		settleRegisters(t, s, h)
		for range 3 {
			race(t, s, h)
			s.Kill()
			s.Start()
			h.Crashed()
		}
		harness.ReadAll(t, s, "vms/linear/a", h)
		result, info := porcupine.CheckOperationsVerbose(harness.Registers(), h.Done, harness.CheckTimeout)
		if result != porcupine.Ok {
			at := t.ArtifactDir() + "/history.html"
			t.Fatalf("round %d, %d accesses: %s (drawn in %s: %v)", rounds, len(h.Done), result, at, porcupine.VisualizePath(harness.Registers(), info, at))
		}
		t.Logf("round %d: %d accesses are linearizable", rounds, len(h.Done))
	}
}

// settleRegisters makes all registers zeroes before a history begins.
func settleRegisters(t *testing.T, s *harness.Site, h *harness.History) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), harness.WaitTimeout)
	defer cancel()
	conn := s.Dial("vms/linear/a")
	defer harness.HangUp(conn)
	for r := range harness.RegisterCount {
		if err := h.Clear(ctx, 0, conn, r, true); err != nil {
			t.Fatal(err)
		}
	}
}

// race lets the clients work until some accesses were done, and kills the site under them.
func race(t *testing.T, s *harness.Site, h *harness.History) {
	t.Helper()
	const accesses = 500
	var working sync.WaitGroup
	var done atomic.Int64
	for client := range harness.LinearClients {
		conn, random := s.Dial("vms/linear/a"), seeded.Fork(t)
		working.Go(func() {
			defer harness.HangUp(conn)
			ctx, cancel := context.WithTimeout(context.Background(), harness.WaitTimeout)
			defer cancel()
			for {
				err := h.Anything(ctx, random, client, conn)
				if errors.Is(err, harness.ErrMixed) {
					t.Error(err)
				}
				if err != nil {
					return
				}
				if done.Add(1) == accesses {
					s.Process.Kill()
				}
			}
		})
	}
	working.Wait()
}

// TestHistoriesThatAreNotLinearizable checks the check.
func TestHistoriesThatAreNotLinearizable(t *testing.T) {
	write := func(value uint64, known bool, call, ret int64) porcupine.Operation {
		return porcupine.Operation{Input: harness.Access{Write: true, Value: value}, Output: harness.Answer{Known: known}, Call: call, Return: ret}
	}
	read := func(value uint64, call, ret int64) porcupine.Operation {
		return porcupine.Operation{Input: harness.Access{}, Output: harness.Answer{Known: true, Value: value}, Call: call, Return: ret}
	}
	for name, c := range map[string]struct {
		sound   bool
		history []porcupine.Operation
	}{
		"what was written is read":               {true, []porcupine.Operation{write(1, true, 0, 1), read(1, 2, 3)}},
		"either of two at once":                  {true, []porcupine.Operation{write(1, true, 0, 5), write(2, true, 0, 5), read(1, 6, 7)}},
		"an unanswered write is there":           {true, []porcupine.Operation{write(1, true, 0, 1), write(2, false, 2, 5), read(2, 6, 7)}},
		"an unanswered write is not there":       {true, []porcupine.Operation{write(1, true, 0, 1), write(2, false, 2, 5), read(1, 6, 7)}},
		"a write vanished":                       {false, []porcupine.Operation{write(1, true, 0, 1), write(2, true, 2, 3), read(1, 4, 5)}},
		"a read of what nobody wrote":            {false, []porcupine.Operation{write(1, true, 0, 1), read(3, 2, 3)}},
		"back and forth":                         {false, []porcupine.Operation{write(1, true, 0, 9), write(2, true, 0, 9), read(1, 10, 11), read(2, 12, 13)}},
		"an unanswered write comes late":         {false, []porcupine.Operation{write(1, false, 0, 5), read(0, 6, 7), read(1, 8, 9)}},
		"an unanswered write came, then is gone": {false, []porcupine.Operation{write(1, false, 0, 5), read(1, 6, 7), read(0, 8, 9)}},
		"zeroes that nobody asked for":           {false, []porcupine.Operation{write(1, true, 0, 1), read(0, 2, 3)}},
	} {
		if got := porcupine.CheckOperations(harness.Registers(), c.history); got != c.sound {
			t.Errorf("%s: linearizable is %v", name, got)
		}
	}
	if _, err := harness.ReadRegister(append(make([]byte, 8), 1, 1, 1, 1, 1, 1, 1, 1)); !errors.Is(err, harness.ErrMixed) {
		t.Errorf("a torn register: %v", err)
	}
}
