package hints

import (
	"slices"
	"strings"

	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/redact"
)

// Step is one command.
type Step struct {
	// At is the site at which it runs. It is zero for the site that offers it.
	At Place `json:"at,omitzero"`
	// Host is set if it must run on that machine. Program may then name another program than tidemark.
	Host    string `json:"host,omitempty"`
	Program string `json:"program,omitempty"`
	// Words are its arguments, without quotes.
	Words []string `json:"words"`
}

// Here returns a step for the site that offers it.
func Here(words ...string) Step { return Step{Words: words} }

// Step returns a step that runs at the site.
func (p Place) Step(words ...string) Step {
	p.URL = redact.URL(p.URL) // steps are sent and stored
	return Step{At: p, Words: words}
}

// String returns the command for a shell.
func (s Step) String() string { return s.Text().String() }

// Text returns the command as part of a sentence.
func (s Step) Text() prose.Text {
	switch {
	case s.Program != "":
		return prose.Plain(s.Program + " " + prose.Words(s.Words...))
	case s.Host != "": // [Redirect] would send a whole command to the reader's site, which may not be the host's
		return prose.Plain("`" + prose.Words(s.Words...) + "`")
	}
	return s.At.Command(s.Words...)
}

// Is reports whether the step runs one of some commands of tidemark, such as "mirror resync", at any site.
func (s Step) Is(commands ...string) bool {
	return s.Program == "" && slices.ContainsFunc(commands, func(command string) bool {
		words := strings.Fields(command)
		return len(words) <= len(s.Words) && slices.Equal(words, s.Words[:len(words)])
	})
}

// Has reports whether the step has a word, such as "--force".
func (s Step) Has(word string) bool { return slices.Contains(s.Words, word) }

// With returns a copy of the step with another word at an index.
func (s Step) With(index int, word string) Step {
	s.Words = slices.Clone(s.Words)
	s.Words[index] = word
	return s
}

// Line is a series of steps, each of which runs only if the one before has succeeded.
type Line []Step

// String returns the commands for a shell.
func (l Line) String() string { return l.Text().String() }

// Text returns the commands as part of a sentence.
func (l Line) Text() prose.Text { return prose.Join(lists.Map(l, Step.Text), prose.And) }

// Runs reports whether any step [Step.Is] one of some commands.
func (l Line) Runs(commands ...string) bool {
	return slices.ContainsFunc(l, func(s Step) bool { return s.Is(commands...) })
}

// Remedy is one way to end a problem, or to learn enough to choose one.
type Remedy struct {
	// Purpose leads up to the steps. Without steps, it says what a person must do.
	Purpose prose.Text `json:"purpose,omitempty"`
	// Steps all have the same Host.
	Steps Line `json:"steps,omitempty"`
	// GivesUp names what the steps discard, and Effect what else they do.
	GivesUp string     `json:"gives_up,omitempty"`
	Effect  prose.Text `json:"effect,omitempty"`
}

// Host returns the machine on which the steps must run, or "" if any will do.
func (r Remedy) Host() string {
	if len(r.Steps) == 0 {
		return ""
	}
	return r.Steps[0].Host
}

// Lead returns the words that introduce the remedy's command: its purpose, and the host if the command must run on a
// particular machine.
func (r Remedy) Lead() prose.Text {
	switch {
	case r.Host() != "":
		return join(", ", r.Purpose, "at host "+prose.Plain(r.Host())+":")
	case len(r.Steps) > 0 && r.Purpose != "":
		return r.Purpose + ":"
	}
	return r.Purpose
}

// Outcome says what the steps give up and do, with a separator between the two.
func (r Remedy) Outcome(separator prose.Text) prose.Text {
	if r.GivesUp == "" {
		return r.Effect
	}
	return join(separator, "gives up "+prose.Plain(r.GivesUp), r.Effect)
}

// Command returns the steps for a shell, with their outcome as a comment.
func (r Remedy) Command() prose.Text { return join(comment, r.Steps.Text(), r.Outcome(comment)) }

// Text returns the whole remedy in one line.
func (r Remedy) Text() prose.Text { return join(" ", r.Lead(), r.Command()) }

// String renders [Remedy.Text].
func (r Remedy) String() string { return r.Text().String() }

// Advice has alternative remedies. The first steps in it must give up nothing that is in use.
type Advice []Remedy

// Do returns advice with one remedy.
func Do[T prose.String](purpose T, steps ...Step) Advice {
	return Advice{{Purpose: prose.Of(purpose), Steps: steps}}
}

// Or returns the advice with one more remedy.
func (a Advice) Or[T prose.String](purpose T, steps ...Step) Advice {
	return slices.Concat(a, Do(purpose, steps...))
}

// Steps returns the steps of all remedies.
func (a Advice) Steps() (all Line) {
	for _, r := range a {
		all = append(all, r.Steps...)
	}
	return all
}

// Text returns all remedies in one line.
func (a Advice) Text() prose.Text { return join(Or, lists.Map(a, Remedy.Text)...) }

// String renders [Advice.Text].
func (a Advice) String() string { return a.Text().String() }

const (
	// Or separates remedies in a text.
	Or      = ", or "
	comment = " # "
)

// join leaves out the empty parts.
func join(separator prose.Text, parts ...prose.Text) prose.Text {
	return prose.Join(slices.DeleteFunc(parts, func(t prose.Text) bool { return t == "" }), separator)
}
