package quorum

import (
	"strconv"
	"strings"
	"unicode"

	"tidemark/events"
	"tidemark/internal/base/fault"
)

// Parse reads nodes that are written ROLE:POSITION, with spaces or commas between them: "M:6 M:5! S:- M:-(wait)".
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

func parseNode(word string) (n Node, err error) {
	role, position, _ := strings.Cut(word, ":")
	n.Role = map[string]events.Role{
		"m": events.Master, "s": events.Slave, "sm": events.SoftMaster, "ss": events.SoftSlave, "sup": SuperRoot, "ca": Cache, "du": Dummy, "none": None,
	}[role]
	if n.Role == "" {
		return n, fault.New(fault.Usage, "write it like M:5, with one of the roles M, S, SM, SS, SUP, CA, DU and NONE")
	}
	for before := ""; before != position; {
		before = position
		for suffix, flag := range map[string]*bool{"!": &n.Faulty, "(inv)": &n.Invalid, "(wait)": &n.Pending} {
			if rest, ok := strings.CutSuffix(position, suffix); ok {
				position, *flag = rest, true
			}
		}
	}
	if n.Absent = position == "-"; n.Absent {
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
