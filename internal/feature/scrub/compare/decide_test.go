package compare

import (
	"strings"
	"testing"

	"tidemark/internal/store"
)

// parseVotes reads votes like "X x ? -": a capital is a good block, a small letter a weak vote for the same bytes, "?" a
// missed copy and "-" a blank vote.
func parseVotes(text string) (votes []vote) {
	for word := range strings.FieldsSeq(text) {
		switch sum := store.Checksum(strings.ToUpper(word)[0]); {
		case word == "?":
			votes = append(votes, vote{kind: missed})
		case word == "-":
			votes = append(votes, vote{kind: blank})
		case word == strings.ToUpper(word):
			votes = append(votes, vote{kind: good, sum: sum})
		default:
			votes = append(votes, vote{kind: weak, sum: sum})
		}
	}
	return votes
}

func TestDecide(t *testing.T) {
	for _, c := range []struct {
		name, votes string
		want        outcome
		winner      store.Checksum
	}{
		{"all equal", "X X X", agreed, 'X'},
		{"good and alone", "X", agreed, 'X'},
		{"good, the others missed", "X ? ?", agreed, 'X'},
		{"all equal and unproven", "x x x", proven, 'X'},
		{"unproven and alone", "x", unopposed, 'X'},
		{"unproven, the others blank", "x - -", unopposed, 'X'},
		{"a good block confirms", "x X ?", proven, 'X'},
		{"a good block wins", "y X", outvoted, 'X'},
		{"a good block wins against many", "y y X", outvoted, 'X'},
		{"our good block wins", "X y y", agreed, 'X'},
		{"reverted with its checksum", "Y X X", outvoted, 'X'},
		{"another copy was reverted", "X X Y", agreed, 'X'},
		{"an unproven block breaks a tie", "Y X x", outvoted, 'X'},
		{"an unproven majority cannot win against good blocks", "X Y z z z", disputed, 0},
		{"rotted before the upgrade", "y x x", outvoted, 'X'},
		{"another copy had rotted", "x x y", proven, 'X'},
		{"two good blocks", "X Y", disputed, 0},
		{"two unproven blocks", "x y", disputed, 0},
		{"three ways", "x y z", disputed, 0},
		{"half is no majority", "Y Y X X", disputed, 0},
		{"a missed copy counts", "Y X X ? ?", disputed, 0},
		{"a blank vote counts", "y x x - -", disputed, 0},
		{"a good majority needs no more", "Y X X X ?", outvoted, 'X'},
		{"a missed copy may have a good block", "x x ?", waiting, 0},
		{"also against a majority", "y x x x ?", waiting, 0},
		{"a blank vote is not waited for", "x x -", proven, 'X'},
	} {
		if got, winner := decide(parseVotes(c.votes)); got != c.want || winner != c.winner {
			t.Errorf("%s (%s): outcome %d for %q, want %d for %q", c.name, c.votes, got, rune(winner), c.want, rune(c.winner))
		}
	}
}

// TestOrderDoesNotMatter lets three copies in all states decide in all orders, while each may miss any of the others.
// No copy may get a checksum other than the one that wins when all vote at the start.
func TestOrderDoesNotMatter(t *testing.T) {
	states := parseVotes("X x y z")
	for _, a := range states {
		for _, b := range states {
			for _, c := range states {
				start := [3]vote{a, b, c}
				_, winner := decide(start[:])
				explore(t, start, start, winner, map[[3]vote]bool{})
			}
		}
	}
}

func explore(t *testing.T, start, now [3]vote, winner store.Checksum, seen map[[3]vote]bool) {
	if seen[now] {
		return
	}
	seen[now] = true
	for self := range now {
		for away := range 4 {
			votes := []vote{now[self], now[(self+1)%3], now[(self+2)%3]}
			for i := range 2 {
				if away>>i&1 == 1 {
					votes[1+i] = vote{kind: missed}
				}
			}
			result, sum := decide(votes)
			if result == disputed || result == waiting {
				continue
			}
			if sum != winner {
				t.Fatalf("from %v, at %v, votes %v give %q, want %q", start, now, votes, rune(sum), rune(winner))
			}
			next := now
			next[self] = vote{kind: good, sum: sum}
			explore(t, start, next, winner, seen)
		}
	}
}
