// Package prose has the text of errors, conditions and notes, in which the subject and the quoted commands are still values.
//
// A service knows neither the reader's keys nor the reader's contexts. So a [Text] keeps each [Command] apart from the words
// around it, through wrapped errors and across requests. The program that shows it completes the commands with
// [Text.Replace], and renders it once. What only looks like a command, such as a user's name for an image, stays as it is.
package prose

import (
	"iter"
	"slices"
	"strconv"
	"strings"

	"tidemark/internal/base/lists"
)

// Text is words and commands. It is a string so that texts can be compared and joined with +, and a constant is one.
// Convert other strings with [Plain], and render with [Text.String]: a conversion would show the encoding, in which each
// command or subject stands between two marks, and two marks alone stand for the mark itself.
type Text string

// String is the constraint of a parameter that takes plain words, or a text.
type String interface{ string | Text }

const mark = "\x00"

// Plain returns a text without commands.
func Plain(words string) Text { return Text(strings.ReplaceAll(words, mark, mark+mark)) }

// Join joins texts with a separator.
func Join(texts []Text, separator Text) Text {
	var all strings.Builder
	for i, t := range texts {
		if i > 0 {
			all.WriteString(string(separator))
		}
		all.WriteString(string(t))
	}
	return Text(all.String())
}

// part is words, a command or a subject.
type part struct {
	Words   string   `json:"words,omitempty"`
	Command *Command `json:"command,omitempty"`
	Subject string   `json:"subject,omitempty"`
}

func (p part) text() Text {
	switch {
	case p.Command != nil:
		return p.Command.Text()
	case p.Subject != "":
		return Subject(p.Subject)
	}
	return Plain(p.Words)
}

func (p part) String() string {
	switch {
	case p.Command != nil:
		return p.Command.String()
	case p.Subject != "":
		return subjectStart + p.Subject + subjectEnd
	}
	return p.Words
}

// decodePart reverses [part.text] for what stands between two marks.
func decodePart(encoded string) part {
	if c := decodeCommand(encoded); c != nil {
		return part{Command: c}
	}
	if subject, err := strconv.Unquote(encoded); err == nil {
		return part{Subject: subject}
	}
	return part{Words: mark + encoded}
}

func (t Text) parts() iter.Seq[part] {
	return func(yield func(part) bool) {
		for rest := string(t); rest != ""; {
			var p part
			if encoded, marked := strings.CutPrefix(rest, mark); marked {
				encoded, rest, _ = strings.Cut(encoded, mark)
				p = decodePart(encoded)
			} else {
				p.Words, _, _ = strings.Cut(rest, mark)
				rest = rest[len(p.Words):]
			}
			if !yield(p) {
				return
			}
		}
	}
}

// And joins two commands of a line, so that the second runs only if the first has succeeded.
const And = " && "

// Lines returns the commands that the text quotes. Those that [And] joins are one line.
func (t Text) Lines() (all [][]Command) {
	var between string // the words since the last command
	for p := range t.parts() {
		switch {
		case p.Command == nil:
			between += p.String()
			continue
		case between != And || all == nil:
			all = append(all, nil)
		}
		all[len(all)-1] = append(all[len(all)-1], *p.Command)
		between = ""
	}
	return all
}

// Commands returns the commands that the text quotes.
func (t Text) Commands() []Command { return slices.Concat(t.Lines()...) }

// MayHaveValues reports whether the text has a command or a subject, or [Read] might find one in the rendered text. If not,
// that string stands for the text.
func (t Text) MayHaveValues() bool {
	rendered := t.String()
	return Plain(rendered) != t || strings.Contains(rendered, program+" ") || renderedSubject.MatchString(rendered)
}

// Replace returns the text with what f returns in place of each command.
func (t Text) Replace(f func(Command) Text) Text {
	var all []Text
	for p := range t.parts() {
		if p.Command != nil {
			all = append(all, f(*p.Command))
		} else {
			all = append(all, p.text())
		}
	}
	return Join(all, "")
}

// Rename returns the text with other names in its words, its subject and its commands' arguments.
func (t Text) Rename(names *strings.Replacer) Text {
	var all []Text
	for p := range t.parts() {
		p.Words = names.Replace(p.Words)
		p.Subject = names.Replace(p.Subject)
		if p.Command != nil {
			p.Command.Words = lists.Map(p.Command.Words, names.Replace)
		}
		all = append(all, p.text())
	}
	return Join(all, "")
}

// String renders the text. Each command names its site as it does by itself.
func (t Text) String() string {
	if !strings.Contains(string(t), mark) {
		return string(t)
	}
	var out strings.Builder
	for p := range t.parts() {
		out.WriteString(p.String())
	}
	return out.String()
}
