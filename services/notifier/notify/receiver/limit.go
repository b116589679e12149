package receiver

import (
	"slices"
	"strings"
	"unicode/utf16"

	"tidemark/internal/base/lists"
)

const (
	// titleRunesMax keeps a title below the 1 KB of ntfy.
	titleRunesMax = 200
	// proseRunesMin is the length below which a shortened line says nothing.
	proseRunesMin = 60

	paragraphsLeftOut = "More did not fit into this message."
	commandLeftOut    = "The next command is too long for this message."
)

// limit is the size of the longest message that a service passes on whole.
type limit struct {
	most int
	// size counts as the service does.
	size func(Message) int
}

// ntfyLimit is below the 4,096 bytes from which ntfy makes an attachment. It counts the title too, because ntfy cuts what it
// pushes to phones at 4,000 bytes for all fields.
func ntfyLimit() limit {
	return limit{most: BodyBytesMax, size: func(m Message) int { return len(m.Title) + len(m.Body) }}
}

// chatLimit is the limit of Slack, which splits a longer message, or else that of Discord, which refuses one. An unknown host
// may be a proxy for Discord.
func chatLimit(host string) limit {
	l := limit{most: 2000, size: func(m Message) int { return len(utf16.Encode([]rune(chatText(m)))) }}
	if strings.EqualFold(host, "hooks.slack.com") {
		l.most = 4000
	}
	return l
}

// fit returns the message shortened to the size limit of a service. A test message is padded with spaces up to that
// limit.
func (l limit) fit(m Message) Message {
	m.Title = shortenProse(m.Title, titleRunesMax)
	fits := func(paragraphs ...string) bool {
		return l.size(Message{Title: m.Title, Body: strings.Join(paragraphs, "\n\n")}) <= l.most
	}
	paragraphs := shorten(strings.Split(m.Body, "\n\n"), fits)
	m.Body = strings.Join(paragraphs, "\n\n")
	if m.Test {
		// A test must fail wherever the longest real message would. The padding follows the first paragraph, because
		// services count spaces inside the text, and do not show them at the end of a line.
		paragraphs[0] += strings.Repeat(" ", max(l.most-l.size(m), 0))
		m.Body = strings.Join(paragraphs, "\n\n")
	}
	return m
}

// shorten reduces the paragraphs of a message until fits accepts them. It always keeps the last paragraph, which is the
// footer. It leaves out the other paragraphs from the end, and adds a note that says so. If even the first paragraph
// alone is too long, it shortens that paragraph.
func shorten(all []string, fits func(...string) bool) []string {
	if fits(all...) {
		return all
	}
	var tail []string // the footer, and before it a note if paragraphs are left out
	if len(all) > 1 {
		footer := len(all) - 1
		tail = all[footer:]
		all = all[:footer]
	}
	if len(all) > 1 {
		tail = slices.Concat([]string{paragraphsLeftOut}, tail)
	}
	for n := len(all) - 1; n > 0; n-- {
		if kept := slices.Concat(all[:n], tail); fits(kept...) {
			return kept
		}
	}
	with := func(first string) []string { return slices.Concat([]string{first}, tail) }
	return with(shortenParagraph(all[0], func(first string) bool { return fits(with(first)...) }))
}

// shortenParagraph shortens a message's paragraph until the function fits returns true for it. It first cuts the lines
// of prose shorter, and then leaves out lines from the end. A command is never cut. Because lines go only from the end,
// no command remains without the commands that must run before it.
func shortenParagraph(paragraph string, fits func(string) bool) string {
	lines := strings.Split(paragraph, "\n")
	for n := len(lines); n > 0; n-- {
		kept := lines[:n]
		switch {
		case n == len(lines): // no line is left out yet
		case isCommand(lines[n]):
			kept = slices.Concat(kept, []string{commandLeftOut})
		case isCommand(lines[n-1]):
			// Do not cut right after a command, because the next line may warn of what that command gives up.
			continue
		default:
			kept = slices.Concat(kept, []string{paragraphsLeftOut})
		}
		// Cut the lines of prose to ever smaller widths.
		for width := BodyBytesMax; width >= proseRunesMin; width -= width / 8 {
			text := strings.Join(lists.Map(kept, func(line string) string { return shortenProse(line, width) }), "\n")
			if fits(text) {
				return text
			}
		}
	}
	return commandLeftOut
}

func isCommand(line string) bool { return strings.HasPrefix(line, "  ") }

// shortenProse cuts a line that is longer than width characters at the end of a word, and appends an ellipsis. If the
// line quotes a command, the cut comes before that command, so that no partial command remains. A line that is itself a
// command is not cut.
func shortenProse(line string, width int) string {
	runes := []rune(line)
	if len(runes) <= width || isCommand(line) {
		return line
	}
	line = string(runes[:width-1])
	for _, end := range []int{strings.LastIndex(line, " "), strings.Index(line, "`"), strings.Index(line, "tidemark ")} {
		if end >= 0 {
			line = line[:min(end, len(line))]
		}
	}
	return line + "…"
}
