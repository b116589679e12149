package memory

import (
	"context"
	"math"
	"reflect"
	"testing"
	"testing/synctest"
	"time"
)

// A budget of zero would mean no limit, and one that falls as the limit rises would be a mistake in a formula.
func TestBudgetsArePositiveAndGrow(t *testing.T) {
	var smaller Budget
	for limit := GatewayMin; limit < math.MaxInt/2; limit += limit / 8 {
		b := BudgetOf(HeapWithin(limit))
		for field, value := range reflect.ValueOf(b).Fields() {
			if before := reflect.ValueOf(smaller).FieldByName(field.Name).Int(); value.Int() < max(before, 1) {
				t.Fatalf("%s is %d under a limit of %d, after %d", field.Name, value.Int(), limit, before)
			}
		}
		if b.Requests < requestBytes || b.ReadAhead <= shareMin || b.Ceiling+b.Dirty >= limit {
			t.Fatalf("under a limit of %d: %+v", limit, b)
		}
		smaller = b
	}
}

func TestWithoutALimitNothingWaits(t *testing.T) {
	var g *Guard
	turn, err := g.AwaitAppend(t.Context())
	turn.End()
	g.MakeRoom(math.MaxInt)
	g.Unapplied().Set(math.MaxInt)
	if err != nil || !g.Unapplied().Fits(math.MaxInt) || Cap(7, g.Budget().Requests) != 7 {
		t.Error("a nil guard has limited something", err)
	}
}

func TestATurnThatHangsExpires(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		turns, began := NewTurns(1, time.Minute), time.Now()
		hanging, _ := turns.Take(t.Context())
		next, _ := turns.Take(t.Context())
		if waited := time.Since(began); waited != time.Minute {
			t.Errorf("the second caller waited for %s", waited)
		}
		hanging.End() // must not end the next turn
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := turns.Take(ctx); err == nil {
			t.Error("two callers have the only turn")
		}
		next.End()
	})
}

func TestOneShareOverdrawsAtATime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := NewGuard(Budget{Unapplied: 8 * mib})
		a, b := g.Unapplied(), g.Unapplied()
		overdraw := func(s *Share) time.Duration {
			began := time.Now()
			turn, _ := s.AwaitOverdraft(t.Context())
			s.Overdraw(turn)
			s.Set(32 * mib)
			return time.Since(began)
		}
		if overdraw(a); !b.Fits(shareMin) || b.Fits(shareMin+1) {
			t.Error("a full pool must admit exactly the minimum")
		}
		time.AfterFunc(overdraftTimeout/2, func() { a.Set(33 * mib) })
		if waited := overdraw(b); waited != overdraftTimeout*3/2 || a.MayOverdraw() {
			t.Errorf("a share that grew once and then got stuck delayed the next by %s", waited)
		}
		synctest.Wait() // a share has one user at a time, and the timer's goroutine was the last
		b.Set(0)
		if waited := overdraw(a); waited != 0 {
			t.Errorf("an empty share delayed the next by %s", waited)
		}
		if a.Set(0); !b.Fits(8 * mib) {
			t.Error("the pool is not empty again")
		}
	})
}

func TestMakeRoom(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := NewGuard(Budget{Heap: 160 * mib, Ceiling: 180 * mib})
		for _, step := range []struct {
			what                  string
			used, live, blocks, n int // MiB; the blocks expire after 10 s
			collects              bool
			waits                 time.Duration
		}{
			{"below the ceiling", 170, 50, 0, 10, false, 0},
			{"garbage is in the way of a request", 170, 50, 0, 32, true, 0},
			{"blocks are in the way", 190, 50, 130, 0, true, 10 * time.Second},
			{"too much is live", 200, 190, 0, 0, true, expiryTimeout},
			{"which is then accepted", 200, 190, 0, 0, false, 0},
			{"but not its garbage", 230, 190, 0, 0, true, 0},
			{"a large request waits too", 190, 190, 0, 32, true, expiryTimeout},
			{"but only the first", 190, 190, 0, 32, false, 0},
			{"it has shrunk", 100, 50, 0, 0, false, 0},
			{"and the ceiling applies again", 181, 50, 0, 0, true, 0},
		} {
			began, used, collected := time.Now(), step.used, false
			g.inUse = func() int { return used * mib }
			g.collect = func() {
				if used, collected = step.live, true; time.Since(began) < 10*time.Second {
					used += step.blocks
				}
			}
			if g.MakeRoom(step.n * mib); collected != step.collects || time.Since(began) != step.waits {
				t.Errorf("%s: collected: %v, waited for %s", step.what, collected, time.Since(began))
			}
		}
	})
}
