package term

import (
	"regexp"
	"slices"
	"strings"

	"github.com/mattn/go-runewidth"
)

const (
	// descriptionWidthMin is the narrowest column for descriptions. With less room they go below their names.
	descriptionWidthMin = 32
	stackedIndent       = "        "
)

var (
	// unbroken matches the spaces before a word, and the word. A span in backquotes, a quoted command or name, and a
	// command without quotes count as one word. The last ends at an alternative, at a parenthesis or with the text.
	unbroken = regexp.MustCompile(`^( *)(\(?tidemark [a-z-].*?(?:, or |[;)] |$)|(?:` + "`[^`]*`" + `|'tidemark [^']*'|"[^"]*"|\S)+)`)
	// nameColumn matches the indented name of a flag or command, up to its description.
	nameColumn = regexp.MustCompile(`^ +\S+(?: \S+)*  +`)
	listItem   = regexp.MustCompile(`^(-|\d+\.) `)
)

// wrap breaks text between words into lines of at most width columns. The first line begins with the prefix first, and
// the other lines with indent. A quoted span or a tidemark command counts as one word. A word that is longer than a
// line gets a line of its own and is not broken, so that it stays in one piece when it is copied from the terminal.
func wrap(text, first, indent string, width int) string {
	var out strings.Builder
	line, empty := first, true
	for m := unbroken.FindStringSubmatch(text); m != nil; m = unbroken.FindStringSubmatch(text) {
		spaces := m[1]
		// The match of a command includes the " or " or the blank that ends it, which belongs to the following text.
		word := strings.TrimSuffix(strings.TrimSuffix(m[2], " "), " or")
		text = text[len(spaces)+len(word):]
		if !empty && runewidth.StringWidth(line+spaces+word) > width {
			out.WriteString(line + "\n")
			line = indent + word
		} else {
			line += spaces + word
			empty = false
		}
	}
	return out.String() + line + text
}

// wrapMessage wraps each line of a message. Width 0 is a pipe or a file, for which nothing changes.
func wrapMessage(message string, width int) string {
	if width <= 0 {
		return message
	}
	lines := strings.Split(message, "\n")
	for i, line := range lines {
		lines[i] = wrap(line, "", "  ", width)
	}
	return strings.Join(lines, "\n")
}

// wrapHelp fits a help text to a width: paragraphs are filled again, and indented lists keep their columns. Examples
// stay whole, except for their comments. Width 0 changes nothing.
func wrapHelp(text string, width int) string {
	if width <= 0 {
		return text
	}
	indented := func(line string) bool { return strings.HasPrefix(line, " ") || strings.HasPrefix(line, "\t") }
	// A block is a paragraph, a list item, or a run of indented lines.
	continues := func(first, line string) bool {
		if first == "" || line == "" {
			return false
		}
		return indented(line) == indented(first) && !listItem.MatchString(line)
	}
	tooWide := func(line string) bool { return runewidth.StringWidth(line) > width }

	var out []string
	for lines := strings.Split(text, "\n"); len(lines) > 0; {
		n := 1
		for n < len(lines) && continues(lines[0], lines[n]) {
			n++
		}
		block := lines[:n]
		lines = lines[n:]
		switch {
		case !slices.ContainsFunc(block, tooWide):
			out = append(out, block...)
		case indented(block[0]):
			out = append(out, wrapList(block, width)...)
		default:
			out = append(out, wrap(strings.Join(block, " "), "", "", width))
		}
	}
	return strings.Join(out, "\n")
}

// wrapList wraps a block of indented lines of a help text to a width. The lines are either names of flags or commands
// with their descriptions, or examples with comments. Only descriptions and comments are wrapped.
func wrapList(lines []string, width int) (out []string) {
	column := 0 // of the descriptions; a single space may follow the longest name
	for _, line := range lines {
		column = max(column, len(nameColumn.FindString(line)))
	}

	for _, line := range lines {
		text := strings.TrimLeft(line, " \t")
		comment, isComment := strings.CutPrefix(text, "# ")
		hasDescription := column > 0 && len(line) > column && line[column-1] == ' '
		switch {
		case isComment:
			start := strings.TrimSuffix(line, comment)
			line = wrap(comment, start, start, width)
		case strings.HasPrefix(text, "tidemark ") || !hasDescription: // the line stays whole
		case width-column >= descriptionWidthMin:
			line = wrap(line[column:], line[:column], strings.Repeat(" ", column), width)
		default: // the description goes below its name
			name := strings.TrimSpace(line[:column])
			line = wrap(line[column:], stackedIndent, stackedIndent, width)
			if name != "" {
				line = "  " + name + "\n" + line
			}
		}
		out = append(out, line)
	}
	return out
}
