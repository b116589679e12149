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
	turn, err := g.Turns(Append).Take(t.Context())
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
	g := NewGuard(Budget{Heap: 160 * mib, Ceiling: 180 * mib})
	var used, live, collections int
	g.inUse = func() int { return used * mib }
	g.collect = func() { used = live; collections++ }
	for _, step := range []struct {
		what                       string
		used, live, n, collections int
	}{
		{"below the ceiling", 170, 50, 10, 0},
		{"a request would exceed it", 170, 50, 32, 1},
		{"too much is live", 200, 190, 0, collectionsMax},
		{"which a collection would not change", 200, 190, 0, 0},
		{"until the heap has grown", 210, 190, 0, collectionsMax},
		{"it has shrunk", 100, 50, 0, 0},
		{"and the ceiling applies again", 181, 50, 0, 1},
	} {
		used, live, collections = step.used, step.live, 0
		if g.MakeRoom(step.n * mib); collections != step.collections {
			t.Errorf("%s: %d collections, not %d", step.what, collections, step.collections)
		}
	}
}
