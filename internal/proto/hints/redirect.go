package hints

import (
	"cmp"
	"slices"
	"strings"

	"tidemark/internal/base/prose"
	"tidemark/internal/base/redact"
)

// Local returns the commands that need no running site. Every other command does.
func Local() []string {
	return []string{
		"serve", "gateway", "demo", "config", "context", "health", "mend", "decode", "bench", "version", "completion", "help",
		"access key", "access users", "backup serve", "cluster rescue", "map", "unmap", "freezer", "salvage",
	}
}

// StepOf returns a quoted command as a step.
func StepOf(c prose.Command) Step { return Step{At: Place{Site: c.Site, URL: c.URL}, Words: c.Words} }

// Redirect completes the commands in a text, so that they reach the right site when the reader pastes them. It calls flags
// for each command that needs a running site, and has no context or address among its arguments. A zero At means the site
// that printed the text. flags returns those with which to address the site instead, quoted for a shell, or "" to leave
// the command as it is.
func Redirect(text prose.Text, flags func(Step) string) string {
	return text.Replace(func(c prose.Command) prose.Text {
		s := StepOf(c)
		if s.Is(Local()...) || s.Has("--context") || s.Has(prose.URLFlag) {
			return c.Text()
		}
		return prose.Plain(c.With(cmp.Or(flags(s), c.Flags())))
	}).String()
}

// WithSite adds --nats-url to the commands in a text that name no site, because the operator's shell may have a
// different site selected. It adds nothing if url is empty or contains a password.
func WithSite(url string, text prose.Text) string {
	return Redirect(text, func(s Step) string {
		if s.At != (Place{}) || redact.URL(url) != url {
			return ""
		}
		return Place{URL: url}.Flags()
	})
}

// WithoutForeignCommands returns the text of an error that may have come from another site. It replaces each command with
// a placeholder, unless the command is a remedy that this process attached to the error. Otherwise [Redirect] would address
// the other site's commands to this site.
func WithoutForeignCommands(err error) prose.Text {
	own := Diagnose(err).Remedies.Text().Commands()
	// Words that only look like a command would be pasted too.
	return prose.Of(err).Rename(strings.NewReplacer("tidemark ", "Tidemark ")).Replace(func(c prose.Command) prose.Text {
		if slices.ContainsFunc(own, func(o prose.Command) bool { return o.Text() == c.Text() }) {
			return c.Text()
		}
		return "a command at that site"
	})
}
