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

// FirstLine finds the first commands that a text offers, which && joins, and returns the text before them.
func FirstLine(text string) (before string, steps Line) {
	at := lineStart.FindStringSubmatchIndex(text)
	if at == nil {
		return text, nil
	}
	for rest, more := " "+text[at[2]:], true; more; rest, more = strings.CutPrefix(rest, " &&") {
		var words []string
		for m := nextWord.FindStringSubmatch(rest); m != nil; m = nextWord.FindStringSubmatch(rest) {
			word := m[1]
			if rest = rest[len(m[0]):]; strings.HasSuffix(word, ",") && prose.MatchString(rest) {
				word = strings.TrimSuffix(word, ",")
				rest = ""
			}
			words = append(words, withoutQuotes(word))
		}
		if len(words) < 2 || words[0] != "tidemark" || strings.HasPrefix(rest, " <") {
			return text, nil
		}
		steps = append(steps, stepOf(words[1:]))
	}
	return text[:at[2]], steps
}

func stepOf(words []string) Step {
	switch {
	case len(words) > 2 && words[0] == urlFlag:
		return Place{URL: words[1]}.Step(words[2:]...)
	case len(words) > 2 && words[0] == siteFlag:
		return Place{Site: words[1]}.Step(words[2:]...)
	}
	return Here(words...)
}

// ReadRemedy reverses [Remedy.String].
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

// OrRead returns the diagnosis, or for nil what the text of its error tells.
func (d *Diagnosis) OrRead(text string) Diagnosis {
	if d != nil {
		return *d
	}
	read := Diagnosis{Kind: particulars.ReplaceAllString(text, "#")}
	if cause, _, found := strings.Cut(text, "; or `"); found {
		read.Cause = cause
	}
	for i, part := range strings.Split(text, "`") {
		if before, steps := FirstLine(part); i%2 == 1 && before == "" && steps != nil {
			read.Remedies = read.Remedies.Or("", steps...)
		}
	}
	return read
}
