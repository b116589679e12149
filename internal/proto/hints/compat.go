package hints

import (
	"regexp"
	"strings"
)

// Releases up to 0.5.0 send and store advice only as text. This file reads it.

var (
	lineStart = regexp.MustCompile("(?:^|: |, or |[`(])(tidemark) ")
	prose     = regexp.MustCompile("^ [a-z]+ ")
)

// FirstLine parses the first command line in a text, which is one or more tidemark commands joined by &&. It returns
// the text before that line, and the commands. If there is no such line, or the line redirects its input, it returns
// the whole text and no steps.
func FirstLine(text string) (before string, steps Line) {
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
		if strings.HasSuffix(word, ",") && prose.MatchString(rest) {
			word = strings.TrimSuffix(word, ",")
			rest = ""
		}
		words = append(words, withoutQuotes(word))
	}
	return words, rest
}

// stepOf returns the step for the words after "tidemark", which may begin with a flag that names the site.
func stepOf(words []string) Step {
	switch {
	case len(words) > 2 && words[0] == urlFlag:
		return Place{URL: words[1]}.Step(words[2:]...)
	case len(words) > 2 && words[0] == siteFlag:
		return Place{Site: words[1]}.Step(words[2:]...)
	}
	return Here(words...)
}

// ReadRemedy parses a remedy from the text that [Remedy.String] returns. Releases up to 0.5.0 send and store remedies
// only in that form.
func ReadRemedy(text string) Remedy {
	before, steps := FirstLine(text)
	r := Remedy{Purpose: strings.TrimSuffix(before, ": "), Steps: steps}
	_, r.Effect, _ = strings.Cut(text, steps.String()+comment)
	if outcome, found := strings.CutPrefix(r.Effect, "gives up "); found {
		r.GivesUp, r.Effect, _ = strings.Cut(outcome, comment)
	}
	return r
}

// particulars matches what differs between the errors of one kind: figures with their units, and paths.
var particulars = regexp.MustCompile(`\S*[\d/]\S*( entr(y|ies))?`)

// OrRead returns *d. If d is nil, as it is from releases up to 0.5.0, OrRead derives a diagnosis from the error's text
// instead. The kind is then the text without its figures and paths, and the remedies are the commands that the text
// quotes in backticks.
func (d *Diagnosis) OrRead(text string) Diagnosis {
	if d != nil {
		return *d
	}
	read := Diagnosis{Kind: particulars.ReplaceAllString(text, "#")}
	if cause, _, found := strings.Cut(text, "; or `"); found {
		read.Cause = cause
	}
	for i, part := range strings.Split(text, "`") {
		inBackticks := i%2 == 1
		before, steps := FirstLine(part)
		if inBackticks && before == "" && steps != nil {
			read.Remedies = read.Remedies.Or("", steps...)
		}
	}
	return read
}
