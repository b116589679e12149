package overview

import (
	"cmp"
	"slices"
	"strings"

	"tidemark/internal/base/lists"
	"tidemark/internal/proto/hints"
)

// listedMax bounds the directories that a move names after --only, so that the command fits into a message.
const listedMax = 50

// moveOf returns a fail-over or fail-back of a scope, for a site. An empty site is this one. only may be empty.
func (m Map) moveOf(site, verb, scope string, only []string, flags ...string) hints.Step {
	pool := ancestors(scope)[0]
	at := m.placeOf(site, pool)
	// there returns a name as that site calls it, because its pool may have another name.
	there := func(name string) string { return cmp.Or(at.Pool, pool) + strings.TrimPrefix(name, pool) }
	if scope == pool+treeSuffix {
		scope = pool
	}
	words := append([]string{verb, there(scope)}, flags...)
	if len(only) > 0 {
		words = append(words, hints.Only(lists.Map(only, there))...)
	}
	return at.Step(words...)
}

// listedMoves returns a line that moves just some directories. It has one command for each pool, because a plan keeps
// its guests' order only within a command.
func (m Map) listedMoves(site, verb string, directories []string, flags ...string) hints.Line {
	return lists.Map(enclosing(directories), func(scope string) hints.Step {
		pool := ancestors(scope)[0]
		only := slices.DeleteFunc(slices.Clone(directories), func(name string) bool { return ancestors(name)[0] != pool })
		if len(only) == 1 {
			only = nil // the scope is that directory
		}
		return m.moveOf(site, verb, scope, only, flags...)
	})
}
