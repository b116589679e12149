// Package hints builds the shell commands that repair a directory. The operator running them is under pressure, and
// may be at any of the sites. So each command names the site that it addresses, and any other site rejects it. Data
// that a command discards is preserved. After the last command there is one primary, which all other sites follow.
//
// Advice is a value: a [Remedy] has a purpose, steps with their sites, and what they give up. Code decides by those, and
// renders text last. An error gets remedies from [Errorf], and takes them to another process as a [Diagnosis].
//
// In a sentence, a command is part of a [prose.Text]. The program that shows it adds the reader's context with [Redirect].
package hints

import (
	"cmp"
	"strings"

	"tidemark/events"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/redact"
)

// Place is a site that has a copy of the directory.
type Place struct {
	Site string `json:"site,omitempty"`
	URL  string `json:"url,omitempty"` // where its NATS is reached; empty: not known
	// Pool is the name of the directory's pool there, or empty if it is the same.
	Pool string `json:"pool,omitempty"`
	// Primary is set if the site is known to be primary of the directory.
	Primary bool `json:"-"`
	// Broken is set if the site's copy cannot be opened, so that nothing of it can be preserved. Lost is set if the copy
	// is intact, but the end of its journal is missing. That journal must be reset before any other step there.
	Broken, Lost bool `json:"-"`
}

// PlaceOf returns the place of a peer.
func PlaceOf(p events.PeerAdded) Place { return Place{Site: p.Site, URL: p.URL, Pool: p.RemotePool} }

// NameOf returns a directory's name at the site.
func (p Place) NameOf(name events.DirectoryName) string { return cmp.Or(p.Pool, name.Pool) + name.Path }

// Directory returns a directory's name as the argument of a command. The root directory of a pool gets a trailing
// slash, because commands take the pool's name alone to mean the whole pool.
func Directory(name string) string {
	if !strings.Contains(name, "/") {
		return name + "/"
	}
	return name
}

// Keep returns the commands that make one site the primary of a directory, and replace the copies at the other sites
// with its content. The parameter keep is that site. A site whose journal has lost its end (Lost) must reset that
// journal first.
func Keep(name events.DirectoryName, keep Place, others ...Place) (steps Line) {
	switch {
	case keep.Lost:
		steps = append(steps, keep.reset(name))
	case !keep.Primary:
		steps = append(steps, keep.Step("mirror", "promote", "--force", "--keep", keep.Site, keep.NameOf(name)))
	}
	for _, p := range others {
		if p.Lost {
			steps = append(steps, p.reset(name))
		}
		steps = append(steps, Resync(name, p, keep.Site))
	}
	return steps
}

func (p Place) reset(name events.DirectoryName) Step {
	return p.Step("journal", "reset", "--keep", p.Site, p.NameOf(name))
}

// Resync returns the command with which a site replaces its copy of a directory with the primary's history. The
// parameter at is the site that runs the command. keep names the primary's site, and is empty if that is not known. The
// command preserves the discarded changes as conflict images, unless the copy cannot be opened (at.Broken).
func Resync(name events.DirectoryName, at Place, keep string) Step {
	words := []string{"mirror", "resync"}
	if keep != "" && keep != at.Site { // the command refuses a --keep that names the site at which it runs
		words = append(words, "--keep", keep)
	}
	if !at.Broken {
		words = append(words, "--keep-refused")
	}
	return at.Step(append(words, at.NameOf(name))...)
}

// FollowNamesake returns the command with which a site follows another's unrelated directory of the same name, and
// preserves its own images as conflict images.
func FollowNamesake(name events.DirectoryName, site string) Step {
	return Here("mirror", "resync", "--from", site, "--keep", site, Place{}.NameOf(name))
}

// ReplaceNamesake is [FollowNamesake] the other way round: the site there follows the directory of the site self.
func ReplaceNamesake(name events.DirectoryName, there Place, self string) Step {
	return there.Step("mirror", "resync", "--from", self, "--keep", self, there.NameOf(name))
}

// Kept returns advice about the copy that a site keeps after its replica was removed: how to bring it back, and how to
// delete it.
func Kept(name events.DirectoryName) prose.Text {
	directory := Place{}.NameOf(name)
	add := Command("mirror", "add", directory)
	remove := Command("mirror", "remove", "--force", directory)
	return "`" + add + "` brings it back, and `" + remove + "` deletes it"
}

// ResetLocal returns the command that discards a directory's local journal.
func ResetLocal(name events.DirectoryName) Step {
	return Here("journal", "reset", "--local", name.String())
}

// Command returns a command that names no site. It is meant for the site that prints it: see [Redirect].
func Command(words ...string) prose.Text { return Place{}.Command(words...) }

// Command returns a command that addresses the site. If the site's URL is unknown, the command names the site
// with --only-at, so that every other site rejects it.
func (p Place) Command(words ...string) prose.Text { return p.command(words).Text() }

// Flags returns the flags with which a command addresses the site, for a shell. They are empty for the zero Place.
func (p Place) Flags() string { return p.command(nil).Flags() }

func (p Place) command(words []string) prose.Command {
	if p.URL != "" {
		return prose.Command{URL: redact.URL(p.URL), Words: words}
	}
	return prose.Command{Site: p.Site, Words: words}
}
