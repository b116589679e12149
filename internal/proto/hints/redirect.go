package hints

import (
	"regexp"
	"slices"
	"strings"

	"tidemark/internal/base/redact"
)

// The flags with which a [Place] names its site.
const (
	urlFlag  = "--nats-url"
	siteFlag = "--only-at"
)

// Local returns the commands that need no running site. Every other command does.
func Local() []string {
	return []string{
		"serve", "gateway", "demo", "config", "context", "health", "mend", "decode", "bench", "version", "completion", "help",
		"access key", "access users", "backup serve", "cluster rescue", "map", "unmap", "freezer", "salvage",
	}
}

// shellWord matches what [quoted] returns.
const shellWord = `(?:[\w@%+=:,./-]|'[^']*'|\\')+`

var (
	// commandStart matches the program's name, the flag and value that name a site, and the command's first word.
	commandStart = regexp.MustCompile("(?:^|[ `(])(tidemark)(?: (" + urlFlag + "|" + siteFlag + ") (" + shellWord + "))? ([a-z][a-z-]*)")
	nextWord     = regexp.MustCompile("^ (" + shellWord + ")")
	// insideName matches a text that ends in the middle of the name of a directory or image, which may contain spaces.
	insideName = regexp.MustCompile(`/\S*[^\s:,;.] $`)
)

// Redirect rewrites the tidemark commands in a text, so that they reach the right site when the reader pastes them. For
// each command, it calls the function flags with the command's first word, and with the site that the command names
// (at). A zero at means the site that printed the text. The function returns the flags with which to address the site
// instead, quoted for a shell, or "" to leave the command unchanged. Commands that need no running site, or that have a
// context or an address among their arguments, are never changed.
func Redirect(text string, flags func(command string, at Place) string) string {
	var out strings.Builder
	for strings.Contains(text, "tidemark ") {
		m := commandStart.FindStringSubmatchIndex(text)
		if m == nil {
			break
		}

		// m has the bounds of the groups of commandStart: the program, the site's flag and its value, and the first word.
		start := m[2]
		wordStart, wordEnd := m[8], m[9]
		words, end := wordsFrom(text, wordStart-1)
		var at Place
		if namesSite := m[4] >= 0; namesSite {
			flag := text[m[4]:m[5]]
			value := unquoted(text[m[6]:m[7]])
			if flag == urlFlag {
				at.URL = value
			} else {
				at.Site = value
			}
		}

		replacement := ""
		if needsSite(words) && !insideName.MatchString(text[:start]) {
			replacement = flags(text[wordStart:wordEnd], at)
		}
		if replacement == "" {
			out.WriteString(text[:end])
		} else {
			out.WriteString(text[:start] + "tidemark " + replacement + " " + text[wordStart:end])
		}
		text = text[end:]
	}
	return out.String() + text
}

// wordsFrom returns the words that follow the space at an offset, up to the next command, and where they end.
func wordsFrom(text string, offset int) (words []string, end int) {
	for end = offset; ; {
		m := nextWord.FindStringSubmatch(text[end:])
		if m == nil || (m[1] == "tidemark" && len(words) > 0) {
			return words, end
		}
		words = append(words, strings.TrimRight(m[1], ",.:"))
		end += len(m[0])
	}
}

// needsSite reports whether a command is for a running site, and has no context or address of its own among its words.
func needsSite(words []string) bool {
	line := strings.Join(words, " ") + " "
	isLocal := slices.ContainsFunc(Local(), func(local string) bool { return strings.HasPrefix(line, local+" ") })
	hasAddress := slices.Contains(words, "--context") || slices.Contains(words, urlFlag)
	return !isLocal && !hasAddress
}

// WithSite adds --nats-url to the commands in a text that name no site, because the operator's shell may have a
// different site selected. It returns the text unchanged if url is empty or contains a password.
func WithSite(url, text string) string {
	return Redirect(text, func(_ string, at Place) string {
		if at != (Place{}) || redact.URL(url) != url {
			return ""
		}
		return Place{URL: url}.Flags()
	})
}

// quotedCommand matches a command in the text of an error.
var quotedCommand = regexp.MustCompile("`tidemark [^`]*`")

// WithoutForeignCommands returns the text of an error that may have come from another site. It replaces each quoted
// command with a placeholder, unless the command is a remedy that this process attached to the error. Otherwise
// [Redirect] would address the other site's commands to this site.
func WithoutForeignCommands(err error) string {
	own := Diagnose(err).Remedies
	return quotedCommand.ReplaceAllStringFunc(err.Error(), func(command string) string {
		if slices.ContainsFunc(own, func(r Remedy) bool { return command == "`"+r.Steps.String()+"`" }) {
			return command
		}
		return "a command at that site"
	})
}
