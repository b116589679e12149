// Package quorum decides what the copies of a directory agree on. The rule is one pure function, [Resolve].
//
// The positions of a directory belong to one history, so a copy at 6 also contains 5. The position that a majority has
// reached is therefore a median: a single master that leads or lags changes nothing. The roles and flags are those of
// HAMMER2's cluster.
package quorum

import (
	"cmp"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"tidemark/events"
	"tidemark/internal/base/fault"
)

// Roles that the rule supports in addition to those of package events. No real copy has one.
const (
	SuperRoot events.Role = "super_root" // a cluster of one
	Cache     events.Role = "cache"
	Dummy     events.Role = "dummy"
	None      events.Role = "none"
)

// Node is the known state of one copy.
type Node struct {
	Role     events.Role
	Position events.Position
	Absent   bool // it has no data, which ranks below every position
	Faulty   bool
	Invalid  bool // it has a different history
	Pending  bool // it has not reported yet
}

func (n Node) healthy() bool { return !n.Faulty && !n.Invalid && !n.Pending }

// Votes reports whether the node counts towards a quorum.
func (n Node) Votes() bool { return n.Role == events.Master && n.healthy() }

// compare orders two copies by their positions. A copy without data (Absent) comes before every position.
func compare(a, b Node) int {
	switch {
	case a.Absent && b.Absent:
		return 0
	case a.Absent:
		return -1
	case b.Absent:
		return 1
	}
	return cmp.Compare(a.Position, b.Position)
}

// Flag is a property of a set of copies.
type Flag string

// The flags, in the order in which they are listed.
const (
	WriteHard     Flag = "write_hard"
	ReadHard      Flag = "read_hard"
	WriteSoft     Flag = "write_soft"
	ReadSoft      Flag = "read_soft"
	MastersSynced Flag = "masters_synced"
	SlavesSynced  Flag = "slaves_synced"
)

// Values of a focus that are not the index of a node. The focus is the copy that represents the directory's state.
const (
	NoFocus  = -1
	Conflict = -2 // several soft copies are candidates
)

// Resolution is the result of [Resolve].
type Resolution struct {
	Outcome events.Outcome
	Quorum  int // the number of votes needed
	// Position is the highest that a quorum has reached, and Focus the index of the first voter that is exactly there.
	// Position is meaningless without a Focus.
	Position  events.Position
	Focus     int
	SoftFocus int
	Readers   []int // the voters and healthy slaves at or above Position
	Flags     []Flag
}

// Resolve determines the highest position that a majority of a directory's masters has reached. nodes are the copies
// whose state is known, and masters is the configured number of masters. If too few healthy masters vote, the outcome
// says whether the masters that have not reported yet could still complete a majority.
//
// The result also has the focus, which is the index of a voter at exactly the agreed position, the copies that may
// serve reads, and flags. The "hard" flags allow reads and writes that the majority backs, and the "soft" flags allow
// them at a soft copy. For an impossible set of copies, Resolve returns a [fault.Usage].
func Resolve(masters int, nodes []Node) (Resolution, error) {
	if root := indexes(nodes, hasRole(SuperRoot)); len(root) > 0 {
		return resolveRoot(nodes, root[0])
	}
	masters = max(masters, len(indexes(nodes, hasRole(events.Master))))
	r := Resolution{Outcome: events.OutcomeNoQuorum, Quorum: masters/2 + 1, Focus: NoFocus}
	var soft []Flag
	r.SoftFocus, soft = resolveSoft(nodes)

	votes := slices.DeleteFunc(slices.Clone(nodes), func(n Node) bool { return !n.Votes() })
	if len(votes) < r.Quorum {
		mayStillVote := func(n Node) bool { return n.Role == events.Master && n.Pending && !n.Faulty && !n.Invalid }
		if len(votes)+len(indexes(nodes, mayStillVote)) >= r.Quorum {
			r.Outcome = events.OutcomeWait
		}
		r.Flags = soft
		return r, nil
	}

	slices.SortFunc(votes, compare)
	agreed := votes[len(votes)-r.Quorum] // the lowest of the quorum that is furthest ahead
	caughtUp := func(n Node) bool { return n.healthy() && compare(n, agreed) >= 0 }
	r.Outcome = events.OutcomeAbsent
	if !agreed.Absent {
		r.Outcome = events.OutcomeAgreed
		r.Position = agreed.Position
		r.Flags = []Flag{WriteHard, ReadHard}
		r.Focus = slices.IndexFunc(nodes, func(n Node) bool { return n.Votes() && compare(n, agreed) == 0 })
		r.Readers = indexes(nodes, func(n Node) bool { return caughtUp(n) && (n.Role == events.Master || n.Role == events.Slave) })
	}

	r.Flags = append(r.Flags, soft...)
	if len(votes) == masters && compare(votes[0], votes[masters-1]) == 0 { // all masters vote, at one position
		r.Flags = append(r.Flags, MastersSynced)
	}
	if !slices.ContainsFunc(nodes, func(n Node) bool { return n.Role == events.Slave && !caughtUp(n) }) {
		r.Flags = append(r.Flags, SlavesSynced)
	}
	return r, nil
}

// resolveSoft chooses the soft copy that may serve requests without a quorum, and returns its index in nodes as focus.
// The flags say whether that copy accepts writes, or only reads. A single healthy soft master with data is preferred to
// a soft slave. Failing that, focus is [Conflict] if several copies have the same soft role, and [NoFocus] if no soft
// copy is usable.
func resolveSoft(nodes []Node) (focus int, flags []Flag) {
	masters := indexes(nodes, hasRole(events.SoftMaster))
	slaves := indexes(nodes, hasRole(events.SoftSlave))
	readable := func(at []int) bool { return len(at) == 1 && nodes[at[0]].healthy() && !nodes[at[0]].Absent }
	switch {
	case readable(masters):
		return masters[0], []Flag{WriteSoft, ReadSoft}
	case len(masters) > 1 || len(slaves) > 1:
		return Conflict, nil
	case readable(slaves):
		return slaves[0], []Flag{ReadSoft}
	}
	return NoFocus, nil
}

// resolveRoot computes the result of the vote for a set of copies in which nodes[at] is a super-root. That role comes
// from HAMMER2, and means a copy that forms a cluster by itself. A super-root that is neither faulty nor invalid counts
// as the only master. Otherwise the outcome is an error. resolveRoot fails if any other node has a role that takes part
// in a cluster.
func resolveRoot(nodes []Node, at int) (Resolution, error) {
	for i, n := range nodes {
		if i != at && n.Role != Cache && n.Role != Dummy && n.Role != None {
			return Resolution{}, fault.New(fault.Usage, "node %d is a super-root, which is a cluster of one: node %d cannot be in it", at, i)
		}
	}
	root := nodes[at]
	if !root.Faulty && !root.Invalid {
		alone := slices.Clone(nodes)
		alone[at].Role = events.Master
		return Resolve(1, alone)
	}
	r := Resolution{Outcome: events.OutcomeError, Quorum: 1, Focus: NoFocus, SoftFocus: NoFocus}
	if !root.Absent {
		r.Position = root.Position
		r.Focus = at
	}
	return r, nil
}

func hasRole(role events.Role) func(Node) bool { return func(n Node) bool { return n.Role == role } }

func indexes(nodes []Node, counts func(Node) bool) (at []int) {
	for i, n := range nodes {
		if counts(n) {
			at = append(at, i)
		}
	}
	return at
}

// Parse reads the states of a directory's copies from a text such as "M:6 M:5! S:- M:-(wait)". Each copy is written
// ROLE:POSITION, with spaces or commas between the copies. The position "-" means that the copy has no data. The suffix
// "!" marks a faulty copy, "(inv)" a copy with another history, and "(wait)" a copy that has not reported yet.
func Parse(text string) ([]Node, error) {
	var nodes []Node
	for word := range strings.FieldsFuncSeq(text, func(r rune) bool { return r == ',' || unicode.IsSpace(r) }) {
		n, err := parseNode(strings.ToLower(word))
		if err != nil {
			return nil, fault.New(fault.Usage, "node %d, %.40q: %w", len(nodes), word, err)
		}
		nodes = append(nodes, n)
	}
	return nodes, nil
}

// parseNode parses the state of one copy from a word in lower case, such as "m:5!". The word is ROLE:POSITION, where
// the position "-" means that the copy has no data. Suffixes mark the copy as faulty, as having another history, or as
// not having reported yet.
func parseNode(word string) (n Node, err error) {
	role, position, _ := strings.Cut(word, ":")
	n.Role = map[string]events.Role{
		"m": events.Master, "s": events.Slave, "sm": events.SoftMaster, "ss": events.SoftSlave,
		"sup": SuperRoot, "ca": Cache, "du": Dummy, "none": None,
	}[role]
	if n.Role == "" {
		return n, fault.New(fault.Usage, "write it like M:5, with one of the roles M, S, SM, SS, SUP, CA, DU and NONE")
	}

	// The suffixes may come in any order, so cut them off until none is left.
	for before := ""; before != position; {
		before = position
		for suffix, flag := range map[string]*bool{"!": &n.Faulty, "(inv)": &n.Invalid, "(wait)": &n.Pending} {
			if rest, ok := strings.CutSuffix(position, suffix); ok {
				position = rest
				*flag = true
			}
		}
	}

	n.Absent = position == "-"
	if n.Absent {
		return n, nil
	}
	if number, err := strconv.ParseUint(position, 10, 64); err == nil {
		n.Position = events.Position(number)
		return n, nil
	}
	if n.Position, err = events.ParsePosition(position); err != nil {
		return n, fault.New(fault.Usage, "a position is a number, TAG.ENTRY or -, and may be followed by !, (inv) or (wait)")
	}
	return n, nil
}
