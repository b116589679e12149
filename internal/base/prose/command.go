package prose

import (
	"slices"
	"strconv"
	"strings"

	"tidemark/internal/base/lists"
)

// The flags with which a command names its site.
const (
	URLFlag  = "--nats-url"
	SiteFlag = "--only-at"
)

const program = "tidemark"

// Command is a command of tidemark.
type Command struct {
	// At most one of URL and Site is set. Without them, the command is for the site that offers it.
	URL  string `json:"url,omitempty"`
	Site string `json:"site,omitempty"`
	// Words are its arguments, without quotes.
	Words []string `json:"words"`
}

// Text returns a text that is only the command.
func (c Command) Text() Text {
	fields := lists.Map(slices.Concat([]string{c.URL, c.Site}, c.Words), strconv.Quote)
	return Text(mark + strings.Join(fields, "") + mark)
}

// decodeCommand reverses [Command.Text], without the marks. It returns nil for anything else.
func decodeCommand(encoded string) *Command {
	var fields []string
	for encoded != "" {
		quoted, err := strconv.QuotedPrefix(encoded)
		if err != nil {
			return nil
		}
		field, _ := strconv.Unquote(quoted) // it is valid
		fields = append(fields, field)
		encoded = encoded[len(quoted):]
	}
	if len(fields) < 2 {
		return nil
	}
	return &Command{URL: fields[0], Site: fields[1], Words: fields[2:]}
}

// Flags returns the flags with which the command names its site, for a shell.
func (c Command) Flags() string {
	switch {
	case c.URL != "":
		return Words(URLFlag, c.URL)
	case c.Site != "":
		return Words(SiteFlag, c.Site)
	}
	return ""
}

// String returns the command for a shell.
func (c Command) String() string { return c.With(c.Flags()) }

// With returns the command for a shell, with other flags in place of its own [Command.Flags].
func (c Command) With(flags string) string {
	parts := []string{program, flags, Words(c.Words...)}
	return strings.Join(slices.DeleteFunc(parts, func(s string) bool { return s == "" }), " ")
}

// Words quotes words for a shell, and joins them.
func Words(words ...string) string { return strings.Join(lists.Map(words, quoted), " ") }

// quoted quotes a word for a shell, if necessary.
func quoted(word string) string {
	plain := func(r rune) bool {
		isLetter := (r >= 'a' && r <= 'z') || (r >= 'A' && r <= 'Z')
		isDigit := r >= '0' && r <= '9'
		return isLetter || isDigit || strings.ContainsRune("_@%+=:,./-", r)
	}
	if word != "" && strings.TrimFunc(word, plain) == "" {
		return word
	}
	return "'" + strings.ReplaceAll(word, "'", `'\''`) + "'"
}
