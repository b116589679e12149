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

// moveOf returns the command that makes a site the primary of scope, which is a directory or a tree. verb is "failover"
// or "failback", and an empty site means this site. The parameter only lists the directories for the flag --only, and
// is empty for the whole scope.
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

// listedMoves returns the commands that make a site the primary of exactly the given directories, by listing them after
// --only. verb is "failover" or "failback". All directories of a pool share one command, because a recovery plan orders
// its guests only within one command.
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
