package prose

import (
	"regexp"
	"strings"
)

// shellWord matches what [quoted] returns.
const shellWord = `(?:[\w@%+=:,./-]|'[^']*'|\\')+`

var (
	// commandStart matches the program's name, the flag and value that name a site, and the start of the command's first word.
	commandStart = regexp.MustCompile("(?:^|[ `(])(" + program + ")(?: (" + URLFlag + "|" + SiteFlag + ") (" + shellWord + "))?( [a-z])")
	nextWord     = regexp.MustCompile("^ (" + shellWord + ")")
	// insideName matches a text that ends in the middle of the name of a directory or image, which may contain spaces.
	insideName = regexp.MustCompile(`/\S*[^\s:,;.] $`)
	// renderedSubject matches a text that begins with a subject.
	renderedSubject = regexp.MustCompile("^" + subjectStart + `([^\s/]+/.*?)` + subjectEnd)
	// shellQuotes matches the two forms of quoting that [quoted] uses.
	shellQuotes = regexp.MustCompile(`'([^']*)'|\\(')`)
)

// Read finds the subject and the commands in a text that is only rendered: one that 0.6.0 has sent, or one in a stored form that 0.6.0 must
// be able to read. The result renders as the same string. A command may take in the words that follow it in its sentence.
func Read(rendered string) Text {
	if m := renderedSubject.FindStringSubmatch(rendered); m != nil && !strings.Contains(m[1], program+" ") {
		return Subject(m[1]) + readCommands(rendered[len(m[0]):])
	}
	return readCommands(rendered)
}

func readCommands(rendered string) Text {
	var t []Text
	for rest := rendered; ; {
		var m []int
		if strings.Contains(rest, program+" ") {
			m = commandStart.FindStringSubmatchIndex(rest)
		}
		if m == nil {
			return Join(append(t, Plain(rest)), "")
		}

		// m has the bounds of the groups of commandStart: the program, the site's flag and its value, and the first word.
		start := m[2]
		var c Command
		if namesSite := m[4] >= 0; namesSite && rest[m[4]:m[5]] == URLFlag {
			c.URL = unquoted(rest[m[6]:m[7]])
		} else if namesSite {
			c.Site = unquoted(rest[m[6]:m[7]])
		}
		var end int
		c.Words, end = wordsFrom(rest, m[8])
		if c.String() == rest[start:end] && !insideName.MatchString(rest[:start]) {
			t = append(t, Plain(rest[:start]), c.Text())
		} else {
			t = append(t, Plain(rest[:end]))
		}
		rest = rest[end:]
	}
}

// wordsFrom returns the words that follow the space at an offset, up to a punctuation mark or the next command, and where they end.
func wordsFrom(text string, offset int) (words []string, end int) {
	for end = offset; ; {
		m := nextWord.FindStringSubmatch(text[end:])
		if m == nil || (m[1] == program && len(words) > 0) {
			return words, end
		}
		word := m[1]
		if bare := strings.TrimRight(word, ",.:"); bare != word && bare != "" && !strings.HasSuffix(word, "/...") {
			return append(words, unquoted(bare)), end + len(" "+bare)
		}
		words = append(words, unquoted(word))
		end += len(m[0])
	}
}

func unquoted(word string) string { return shellQuotes.ReplaceAllString(word, "$1$2") }
