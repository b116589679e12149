package quorum

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/fault"
)

// columns writes a resolution as the table does.
func columns(r Resolution) string {
	focus := func(i int) string {
		return cmp.Or(map[int]string{NoFocus: "-", Conflict: "conflict"}[i], strconv.Itoa(i))
	}
	position := "-"
	if r.Focus != NoFocus {
		position = fmt.Sprint(uint64(r.Position))
	}
	return strings.Join([]string{string(r.Outcome), position, focus(r.Focus), focus(r.SoftFocus), cmp.Or(strings.Trim(fmt.Sprint(r.Flags), "[]"), "-")}, "\t")
}

func TestRule(t *testing.T) {
	table, err := os.ReadFile("testdata/rule.tsv")
	if err != nil {
		t.Fatal(err)
	}
	for _, row := range strings.Split(strings.TrimSpace(string(table)), "\n")[1:] {
		fields := strings.SplitN(row, "\t", 3)
		masters, _ := strconv.Atoi(fields[0])
		nodes, err := Parse(fields[1])
		if err != nil {
			t.Fatal(err)
		}
		r, err := Resolve(masters, nodes)
		if got := columns(r); err != nil || got != fields[2] {
			t.Errorf("%d masters, %s:\n got %s (%v)\nwant %s", masters, fields[1], got, err, fields[2])
		}
	}
}

func TestWhatCannotBeIsRefused(t *testing.T) {
	for _, text := range []string{"M", "M:", "X:5", "M:five", "M:-1", "M:5(gone)", "SUP:1 M:1", "SUP:1 SUP:1"} {
		nodes, err := Parse(text)
		if err == nil {
			_, err = Resolve(1, nodes)
		}
		if fault.CodeOf(err) != fault.Usage {
			t.Errorf("%q: %v", text, err)
		}
	}
}

func TestAgreedPositionIsTheHighestThatAQuorumHolds(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	sometimes := func() bool { return random.IntN(8) == 0 }
	roles := []events.Role{events.Master, events.Master, events.Master, events.Slave, events.SoftSlave, events.SoftMaster, Cache}
	for range 20_000 {
		nodes := make([]Node, random.IntN(8))
		for i := range nodes {
			nodes[i] = Node{roles[random.IntN(len(roles))], events.Position(random.IntN(4)), sometimes(), sometimes(), sometimes(), sometimes()}
		}
		masters := random.IntN(6)
		r, err := Resolve(masters, nodes)
		holding := func(p events.Position) int {
			return len(indexes(nodes, func(n Node) bool { return n.Votes() && !n.Absent && n.Position >= p }))
		}
		agreed := r.Outcome == events.OutcomeAgreed
		if err != nil || agreed != (holding(0) >= r.Quorum) || agreed && (holding(r.Position) < r.Quorum || holding(r.Position+1) >= r.Quorum) {
			t.Fatalf("%d masters, %+v: %+v, %v", masters, nodes, r, err)
		}
		slices.Reverse(nodes)
		if other, _ := Resolve(masters, nodes); other.Outcome != r.Outcome || other.Position != r.Position || !slices.Equal(other.Flags, r.Flags) {
			t.Fatalf("the order of %+v decides: %+v, %+v", nodes, r, other)
		}
	}
}
