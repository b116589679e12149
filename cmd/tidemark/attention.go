package main

import (
	"errors"
	"fmt"
	"strings"

	"tidemark/internal/status/hints"
	"tidemark/internal/status/overview"
)

// errNodeHangs is reported for the directories of an unresponsive node.
var errNodeHangs = errors.New("the node that holds it does not answer")

// warnings returns everything that needs attention, most serious first: diverged histories and errors, directories that
// are not followed or hosted, directories in transition, then lag and full journals. found has the warnings that do not
// come from a directory.
func (a siteStatus) warnings(found []overview.Warning) []overview.Warning {
	if len(a.Nodes) == 0 {
		found = append(found, overview.Warning{Rank: overview.Grave, Attention: overview.Attention{
			What: "site", Message: "no node is alive: does the notifier service run?", Do: "start a node: tidemark serve",
		}})
	}
	if a.FromLog {
		found = append(found, overview.Warning{Rank: overview.Grave, Attention: overview.Attention{
			What: "policy", Message: "nobody answers: this is what the log says, and nothing can be changed", Do: "start the policy service of a node",
		}})
	}
	for _, d := range a.Directories {
		found = append(found, d.Worries()...)
	}
	return overview.Sum(found)
}

// setAttention stores and counts the warnings, and points their commands at the site at url.
func (a *siteStatus) setAttention(warnings []overview.Warning, url string) {
	a.Attention = make([]overview.Attention, len(warnings))
	for i, w := range warnings {
		a.Attention[i] = overview.Attention{What: w.What, Message: hints.SaidTo(url, w.Message), Do: hints.SaidTo(url, w.Do)}
		if w.Rank.Critical() {
			a.critical++
		} else if w.Rank == overview.Noted {
			a.ignored++
		}
	}
}

// attentionRows prints whole lines, because they contain commands to copy and differ too much for columns.
func (a siteStatus) attentionRows(t *Table) {
	shown := a.Attention
	if more := len(shown) - warningsShown; a.brief && more > 0 {
		shown = append(shown[:warningsShown:warningsShown], overview.Attention{What: fmt.Sprintf("and %d more", more), Message: "tidemark status --all"})
	}
	for _, w := range shown {
		line := "ATTENTION  " + w.What + "  " + OneLine(w.Message)
		if !strings.Contains(w.Message, w.Do) {
			line += "  " + w.Do
		}
		t.Line(line)
	}
	if len(shown) > 0 {
		t.Gap()
	}
}
