//go:build long

package client_test

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"tidemark/client"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
)

// wander has three users take random steps, of which many fail, and be killed now and then. An image that is not
// shared is closed after a write, so that no writer waits for another.
func (s *site) wander(r *rand.Rand, steps int) {
	pick := func(words string) string {
		all := strings.Fields(words)
		return all[r.IntN(len(all))]
	}
	for range steps {
		script := pick(`create_N create_N rename_N_M link_N_M remove_N resize_N_SIZE snapshot_N_M snapshot_x_M view_N close_N view_N@M
			write_N_CELL_LETTER;close_N write_N_CELL_LETTER;close_N
			write_x_CELL_LETTER write_x_CELL_LETTER discard_x_CELL open_x;read_x_CELL_. close_x`)
		script = strings.NewReplacer("_", " ", "N", pick("l m n"), "M", pick("l m n"), "SIZE", pick("2 4 5"), "CELL", pick("0 1 2 3"),
			"LETTER", pick("a b c d e f g h")).Replace(script)
		user := pick("a b c")
		if r.IntN(20) == 0 {
			s.t.Logf("%s is killed", user)
			s.user(user).kill()
			s.revive(user)
			s.wantRecovered(user)
		}
		for step := range strings.SplitSeq(script, ";") {
			err := s.step(user + " " + step)
			if s.t.Logf("%s %s: %v", user, step, err); client.Evicted(err) {
				s.t.FailNow()
			}
		}
	}
}

func TestRandomWorkOfThreeClientsIsRecoveredWhole(t *testing.T) {
	t.Parallel()
	sitetest.OnDisk(t)
	sitetest.ProductionTimeouts(t)
	for seed := range tier.Rounds(uint64(12)) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			r, s := rand.New(rand.NewPCG(seed, 0)), withLease(t, "b share x; c create m; c create n")
			for range 2 {
				s.wander(r, 10)
				point := s.point()
				s.wander(r, 40)
				want := s.state()
				s.losePower(point)
				s.wantRecovered("a b c")
				s.want(want)
			}
		})
	}
}
