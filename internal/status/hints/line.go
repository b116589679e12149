package hints

import (
	"regexp"
	"slices"
	"strings"
)

// Step is one command of a line, as words that are quoted for a shell.
type Step []string

func (s Step) String() string { return strings.Join(s, " ") }

// Is reports whether the step runs one of some commands, such as "mirror resync", at any site.
func (s Step) Is(commands ...string) bool {
	words := s[1:]
	if len(words) > 2 && (words[0] == urlFlag || words[0] == siteFlag) {
		words = words[2:]
	}
	line := words.String() + " "
	return slices.ContainsFunc(commands, func(c string) bool { return strings.HasPrefix(line, c+" ") })
}

var (
	lineStart = regexp.MustCompile("(?:^|: |, or |[`(])(tidemark) ")
	prose     = regexp.MustCompile("^ [a-z]+ ")
)

// FirstLine finds the first commands that a text offers, which && joins, and returns the text before them.
func FirstLine(text string) (before string, steps []Step) {
	at := lineStart.FindStringSubmatchIndex(text)
	if at == nil {
		return text, nil
	}
	for rest, more := " "+text[at[2]:], true; more; rest, more = strings.CutPrefix(rest, " &&") {
		var step Step
		for m := nextWord.FindStringSubmatch(rest); m != nil; m = nextWord.FindStringSubmatch(rest) {
			word := m[1]
			if rest = rest[len(m[0]):]; strings.HasSuffix(word, ",") && prose.MatchString(rest) {
				word, rest = strings.TrimSuffix(word, ","), ""
			}
			step = append(step, word)
		}
		if len(step) < 2 || step[0] != "tidemark" || strings.HasPrefix(rest, " <") {
			return text, nil
		}
		steps = append(steps, step)
	}
	return text[:at[2]], steps
}
