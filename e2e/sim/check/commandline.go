package check

import (
	"regexp"
	"strings"

	"tidemark/internal/base/prose"
	"tidemark/internal/proto/hints"
)

// The operator reads commands from what the program has printed, as a person does.
var (
	lineStart      = regexp.MustCompile("(?:^|: |, or |[`(])(tidemark) ")
	nextWord       = regexp.MustCompile(`^ ((?:[\w@%+=:,./-]|'[^']*'|\\')+)`)
	shellQuotes    = regexp.MustCompile(`'([^']*)'|\\(')`)
	sentenceGoesOn = regexp.MustCompile("^ [a-z]+ ")
)

// firstLine parses the first command line in a text, which is one or more tidemark commands joined by &&. It returns
// the text before that line, and the commands. If there is no such line, or the line redirects its input, it returns
// the whole text and no steps.
func firstLine(text string) (before string, steps hints.Line) {
	match := lineStart.FindStringSubmatchIndex(text)
	if match == nil {
		return text, nil
	}
	start := match[2] // of "tidemark"
	rest := " " + text[start:]
	for more := true; more; {
		var words []string
		words, rest = cutWords(rest)
		isCommand := len(words) >= 2 && words[0] == "tidemark"
		if !isCommand || strings.HasPrefix(rest, " <") {
			return text, nil
		}
		steps = append(steps, stepOf(words[1:]))
		rest, more = strings.CutPrefix(rest, " &&")
	}
	return text[:start], steps
}

// cutWords splits off the shell words at the start of a text, and returns them without their quotes. Each word must
// follow a space. A comma that is followed by a lowercase word ends the command, because a sentence continues there. In
// that case, rest is empty.
func cutWords(text string) (words []string, rest string) {
	rest = text
	for m := nextWord.FindStringSubmatch(rest); m != nil; m = nextWord.FindStringSubmatch(rest) {
		word := m[1]
		rest = rest[len(m[0]):]
		if strings.HasSuffix(word, ",") && sentenceGoesOn.MatchString(rest) {
			word = strings.TrimSuffix(word, ",")
			rest = ""
		}
		words = append(words, shellQuotes.ReplaceAllString(word, "$1$2"))
	}
	return words, rest
}

// stepOf returns the step for the words after "tidemark", which may begin with a flag that names the site.
func stepOf(words []string) hints.Step {
	switch {
	case len(words) > 2 && words[0] == prose.URLFlag:
		return hints.Place{URL: words[1]}.Step(words[2:]...)
	case len(words) > 2 && words[0] == prose.SiteFlag:
		return hints.Place{Site: words[1]}.Step(words[2:]...)
	}
	return hints.Here(words...)
}
