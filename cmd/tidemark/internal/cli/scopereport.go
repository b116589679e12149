package cli

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"tidemark/cmd/tidemark/internal/term"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/quantity"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
)

// alikeNamesMax bounds the further directories that are named next to a message.
const alikeNamesMax = 3

// The outcomes of a command for one directory of a tree.
const (
	outcomeOK      = "ok"
	outcomeSkipped = "skipped"
	outcomeFailed  = "failed"
)

// treeItem is the output of a command for one directory of a tree.
type treeItem struct {
	Directory string     `json:"directory"`
	Outcome   string     `json:"outcome"`
	Reason    prose.Text `json:"reason,omitempty"` // why it was skipped
	Code      fault.Code `json:"code,omitempty"`
	Error     prose.Text `json:"error,omitempty"`
	// Result is what the command prints for that directory alone. A failure may have one too.
	Result any `json:"result,omitempty"`
}

func (m *treeMember) item() treeItem {
	item := treeItem{Directory: m.Name, Outcome: outcomeOK, Result: m.output.Result}
	switch {
	case m.skipped != "":
		item.Outcome = outcomeSkipped
		item.Reason = m.skipped
	case m.err != nil:
		item.Outcome = outcomeFailed
		item.Code = fault.CodeOf(m.err)
		item.Error = term.OneLine(prose.Of(m.err))
	}
	return item
}

// reportTree prints the results of a command that has run once for each directory of a tree, as one table or one JSON
// array. A message that several directories share is printed once. It returns an error if the command has failed for a
// directory, or if no directory has the role that the command needs.
func (c *cli) reportTree(r *treeRun, rule treeRule) error {
	if len(r.members) == 0 {
		return c.Show([]treeItem{}, func(*term.Table) {})
	}
	chosen := r.chosen()
	allHave := func(code fault.Code) bool {
		return len(chosen) > 0 && !slices.ContainsFunc(chosen, func(m *treeMember) bool { return fault.CodeOf(m.err) != code })
	}
	if allHave(fault.Usage) { // the mistake is in the command line, so report it only once
		return chosen[0].err
	}

	// A directory that lacks what the command names counts as skipped, unless all of them lack it.
	mayLack := rule.mayLack && !allHave(fault.NotFound)
	table := term.Merged{Lead: []string{"DIRECTORY", "RESULT"}}
	var notes, warnings, skips alikeMessages
	for _, m := range r.members {
		if mayLack && fault.CodeOf(m.err) == fault.NotFound {
			m.skipped = term.OneLine(prose.Of(m.err))
		}
		table.Add(c.briefCells(rule, m.output), m.Name, m.item().Outcome)
		notes.add(m.Name, m.output.Notes...)
		warnings.add(m.Name, m.output.Warnings...)
		skips.add(m.Name, m.skipped)
	}

	items := lists.Map(r.members, (*treeMember).item)
	if err := c.Show(items, table.Fill); err != nil {
		return err
	}
	for _, line := range slices.Concat(notes.lines(""), skips.lines("skipped ")) {
		c.Infof("%s", line)
	}
	c.Warn(warnings.lines("")...)

	// A primary that a resync has skipped for lack of --keep counts as having the wrong role too.
	hasRightRole := func(m *treeMember) bool {
		return rule.wrongRole(m.Directory) == "" && m.skipped != resyncNeedsKeep
	}
	switch {
	case len(chosen) > 0, rule.coversNew(r):
		return c.treeError(r.scope.String(), items)
	case slices.ContainsFunc(r.members, hasRightRole):
		c.Warn("nothing was done: every directory of " + r.scope.String() + " is skipped")
		return nil
	}
	// No directory has the role that the command needs, so the user has probably sent it to the wrong site.
	return fault.New(fault.Busy, "nothing was done: every directory of %s is a %s here", r.scope, overview.RoleName(r.members[0].Role))
}

// treeError returns the error of a command that has run for many directories, or nil if it has failed for none. items
// has the outcome for each directory. The error counts the failures and quotes the first, and treeError prints the
// other failures. The error's code is that of the first failure, or fault.Internal if the failures' exit codes differ.
func (c *cli) treeError(scope string, items []treeItem) error {
	var failures alikeMessages
	var code fault.Code
	exit := func(code fault.Code) int { return fault.ExitCode(&fault.Error{Code: code}) }
	failed := slices.DeleteFunc(slices.Clone(items), func(i treeItem) bool { return i.Outcome != outcomeFailed })
	if len(failed) == 0 {
		return nil
	}
	for _, item := range failed {
		failures.add(item.Directory, item.Error)
		code = cmp.Or(code, item.Code)
		if exit(code) != exit(item.Code) {
			code = fault.Internal
		}
	}

	lines := failures.lines("")
	for _, line := range lines[1:] {
		c.Infof("failed for %s", line)
	}
	return fault.New(code, "failed for %d of %s in %s: %s", len(failed), directoriesText(len(items)), scope, lines[0])
}

// alikeMessages groups the messages that differ only in their directory's name.
type alikeMessages struct {
	groups    []*alikeGroup
	byPattern map[string]*alikeGroup
}

type alikeGroup struct {
	text        prose.Text // about the first directory
	directories []string
}

// add records messages about a directory, and skips empty messages. Messages that differ only in the name of their
// directory are put into one group, which is later printed as one line.
func (a *alikeMessages) add(directory string, texts ...prose.Text) {
	if a.byPattern == nil {
		a.byPattern = map[string]*alikeGroup{}
	}
	for _, text := range texts {
		if text == "" {
			continue
		}
		pattern := strings.ReplaceAll(text.String(), directory, "\x00")
		group := a.byPattern[pattern]
		if group == nil {
			group = &alikeGroup{text: text}
			a.byPattern[pattern] = group
			a.groups = append(a.groups, group)
		}
		group.directories = append(group.directories, directory)
	}
}

// lines returns one line for each group of messages that differ only in their directory's name. A line has prefix, the
// names of the directories, and then the message. The message comes last, because it may end in a command that the user
// copies.
func (a *alikeMessages) lines(prefix string) []prose.Text {
	return lists.Map(a.groups, func(g *alikeGroup) prose.Text {
		names := g.directories[0]
		text := g.text.Without(names)
		if len(g.directories) > 1 {
			names += " (likewise " + overview.Some(g.directories[1:], alikeNamesMax) + ")"
		}
		return prose.Sprintf("%s%s: %s", prefix, names, text)
	})
}

// briefCells returns the cells that one directory contributes to the combined table of a command that ran for a tree of
// directories. output is what the command has recorded for that directory. The cells are usually the command's own
// first table. For results whose own table is too detailed, such as a job or a verification, they are a summary.
func (c *cli) briefCells(rule treeRule, output term.Record) [][]string {
	brief := c.Cells(func(t *term.Table) {
		switch r := output.Result.(type) {
		case api.Directory:
			if rule.settings {
				t.Row("ROLE", "PAUSED", "DELAY", "TARGET RPO", "LIMIT", "RETAIN", "KEEP REMOVED", "AUTO RESYNC", "SYNCHRONOUS")
				t.Row(r.Role, yesNo(r.Paused), settingText(r.Delay), settingText(r.TargetRPO), limitRateText(r.Following),
					settingText(r.Retain), settingText(r.KeepRemoved), yesNo(r.AutoResync), r.WhenAway)
			}
		case api.Job:
			jobRows(t, r)
		case api.Verified:
			t.Row("DIFFERED", "REPAIRED", "POSITION", "IMAGES", "SNAPSHOTS", "COMPARED")
			t.Row(r.MismatchesTotal, r.Repaired, r.Position, r.Images, r.Snapshots, quantity.Size(r.Bytes))
		case scrubbed:
			t.Row("TOOK", "FOUND")
			t.Row(fmt.Sprintf("%.1fs", r.Seconds), overview.ScrubText(r.ScrubResult))
		}
	})
	if brief == nil {
		return output.Rows
	}
	return brief
}
