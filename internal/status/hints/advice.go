// Package hints words the commands that mend a directory, as they are typed into a shell. Who
// follows one is in trouble, and may be at any of the sites. So each command names the site that it
// is said to, and is refused at every other; what it gives up is kept; and the last one leaves one
// primary, which all others follow.
package hints

import (
	"cmp"
	"regexp"
	"strings"

	"tidemark/events"
	"tidemark/internal/base/redact"
)

// Place is a site that has a copy of the directory.
type Place struct {
	Site string
	URL  string // where its NATS is reached; empty: not known
	// Pool is what the directory's pool is called there; empty: as here.
	Pool string
	// Primary: it is, as far as is known.
	Primary bool
	// Broken: its copy cannot be opened, so nothing of it can be kept. Lost: only its journal has lost
	// its end, which has to be given up before anything else is done there.
	Broken, Lost bool
}

// PlaceOf returns a peer.
func PlaceOf(p events.PeerAdded) Place { return Place{Site: p.Site, URL: p.URL, Pool: p.RemotePool} }

// Calls returns what a directory is called at the site.
func (p Place) Calls(name events.DirectoryName) string { return cmp.Or(p.Pool, name.Pool) + name.Path }

// Keep returns the commands after which the content of one site is everywhere, in one line.
func Keep(name events.DirectoryName, keep Place, others ...Place) string {
	var steps []string
	switch {
	case keep.Lost:
		steps = append(steps, keep.reset(name))
	case !keep.Primary:
		steps = append(steps, keep.Says("mirror", "promote", "--force", "--keep", keep.Site, keep.Calls(name)))
	}
	for _, p := range others {
		if p.Lost {
			steps = append(steps, p.reset(name))
		}
		steps = append(steps, Resync(name, p, keep.Site))
	}
	return strings.Join(steps, " && ")
}

func (p Place) reset(name events.DirectoryName) string {
	return p.Says("journal", "reset", "--keep", p.Site, p.Calls(name))
}

// Resync returns the command with which a site gives its own changes up for those of another, and
// keeps them as conflict images. keep is empty where nobody knows who is primary.
func Resync(name events.DirectoryName, at Place, keep string) string {
	words := []string{"mirror", "resync"}
	if keep != "" && keep != at.Site { // a copy in the site of its primary would refuse that
		words = append(words, "--keep", keep)
	}
	if !at.Broken {
		words = append(words, "--keep-refused")
	}
	return at.Says(append(words, at.Calls(name))...)
}

// ResetLocal returns the command that gives up a directory's local journal.
func ResetLocal(name events.DirectoryName) string {
	return Command("journal", "reset", "--local", name.String())
}

// Command returns a command that is said to whichever site it is printed at; see [SaidTo].
func Command(words ...string) string { return Place{}.Says(words...) }

// said matches commands that are said to a site, and do not name it.
var said = regexp.MustCompile(`\btidemark (access compare|clone|cluster(?: rescue)?|dir|events|history|image|job|journal|mark|mirror|pool|restore|snap|status|webhook)\b`)

// SaidTo names, in a text, the site that its commands are said to: whoever runs one may have
// another in TIDEMARK_NATS_URL. An address with a password is not shown.
func SaidTo(url, text string) string {
	if url == "" || redact.URL(url) != url {
		return text
	}
	return said.ReplaceAllStringFunc(text, func(command string) string {
		if strings.HasSuffix(command, " rescue") { // it works on a folder
			return command
		}
		return "tidemark --nats-url " + quoted(url) + strings.TrimPrefix(command, "tidemark")
	})
}

// Says returns a command that is said to the site.
func (p Place) Says(words ...string) string {
	line := "tidemark"
	if p.URL != "" {
		line += " --nats-url " + quoted(redact.URL(p.URL))
	}
	for _, w := range words {
		line += " " + quoted(w)
	}
	return line
}

// quoted writes a word so that a shell takes it for one.
func quoted(word string) string {
	plain := func(r rune) bool {
		return r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z' || r >= '0' && r <= '9' || strings.ContainsRune("_@%+=:,./-", r)
	}
	if word != "" && strings.TrimFunc(word, plain) == "" {
		return word
	}
	return "'" + strings.ReplaceAll(word, "'", `'\''`) + "'"
}
