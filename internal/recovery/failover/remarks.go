package failover

import (
	"slices"

	"tidemark/internal/base/prose"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/overview"
)

// Remark is a sentence about some directories or images, or about the whole move.
type Remark struct {
	Text  prose.Text `json:"text"`
	Names []string   `json:"names,omitempty"`
	// Commands help, if there are any.
	Commands []prose.Text `json:"commands,omitempty"`
	// Lines are the values that Commands show. The remark of a chore has none.
	Lines []hints.Line `json:"-"`
}

const (
	// namesShown bounds the names in the text of a remark.
	namesShown = 3
	// lineLength is what a screen of 120 columns has left for a remark in a list.
	lineLength = 118
)

// Sentence returns the remark without its commands.
func (r Remark) Sentence() prose.Text {
	if len(r.Names) == 0 {
		return r.Text
	}
	text := prose.Sprintf("%s: %s", overview.Some(r.Names, namesShown), r.Text)
	if len(r.Names) > namesShown && len(text.String()) > lineLength { // the names are only examples anyway
		return prose.Sprintf("%s: %s", overview.Some(r.Names, 1), r.Text)
	}
	return text
}

// String renders [Remark.Sentence].
func (r Remark) String() string { return r.Sentence().String() }

// With returns the remark with the given command lines in place of its own.
func (r Remark) With(lines ...hints.Line) Remark {
	r.Commands = nil
	r.Lines = nil
	for _, line := range lines {
		r.offer(line)
	}
	return r
}

func (r *Remark) offer(line hints.Line) {
	if command := line.Text(); command != "" && !slices.Contains(r.Commands, command) {
		r.Commands = append(r.Commands, command)
		r.Lines = append(r.Lines, line)
	}
}

// Remarks has each text once.
type Remarks []Remark

// Add records that a text applies to the named directory or image. Remarks with the same text are merged into one that
// has several names. The steps together form one command line, which the remark offers. If text is empty, Add does
// nothing. name and steps may be empty.
func (all *Remarks) Add[T prose.String](name string, text T, steps ...hints.Step) {
	if text == "" {
		return
	}
	r := all.of(prose.Of(text))
	if name != "" && !slices.Contains(r.Names, name) {
		r.Names = append(r.Names, name)
	}
	r.offer(steps)
}

// of returns the remark with a text, which it adds if necessary.
func (all *Remarks) of(text prose.Text) *Remark {
	i := slices.IndexFunc(*all, func(r Remark) bool { return r.Text == text })
	if i < 0 {
		i = len(*all)
		*all = append(*all, Remark{Text: text})
	}
	return &(*all)[i]
}
