package main

import (
	"strings"
	"testing"

	"tidemark/internal/harness/sitetest"
)

// line is what `mirror available` at west says of a directory of a site.
func (n *namesakes) line(directory, site string) string {
	_, out, _ := n.run("west", "", "mirror", "available", "p")
	for line := range strings.Lines(out) {
		if f := strings.Fields(line); len(f) > 1 && f[0] == directory && f[1] == site {
			return strings.Join(f[2:], " ")
		}
	}
	return ""
}

// A whole pool is followed from two sites, as it is and as it becomes; what two sites mean differently is left to
// a person, and what was removed stays out.
func TestWholePoolIsFollowed(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	n := startNamesakes(t)
	n.must("east", "", "image", "create", "p/a/b/disk", "--size", "1MiB")
	if got := n.line("p/a/b", "east"); got != "nobody not followed: nobody asked for it" {
		t.Errorf("before anything was said: %q", got)
	}
	_, out, messages := n.run("west", "", "mirror", "add", "p", "--all")
	if !strings.Contains(out, "p/...") || !strings.Contains(messages, "mirror available p") {
		t.Errorf("add said %q, %q", out, messages)
	}
	n.must("north", "", "image", "create", "p/later/disk", "--size", "1MiB")
	for directory, site := range map[string]string{"p/a/b": "east", "p/later": "north"} {
		sitetest.Eventually(t, directory+" is followed", func() bool {
			_, out, _ := n.run("west", "", "mirror", "status", directory)
			return strings.Contains(out, "replaying") && n.line(directory, site) == "west followed"
		})
	}
	for _, site := range []string{"east", "north"} {
		if got := n.line("p/x", site); !strings.Contains(got, "mirror add --from") {
			t.Errorf("p/x of %s: %q", site, got)
		}
	}
	n.must("west", "", "mirror", "add", "p/x", "--from", "north")
	n.follows("north's directory is followed", "p/x/of-north")
	if east, north := n.line("p/x", "east"), n.line("p/x", "north"); !strings.Contains(east, "another directory") || north != "west followed" {
		t.Errorf("p/x of east: %q, of north: %q", east, north)
	}

	n.must("west", "", "mirror", "remove", "p/later")
	n.must("west", "", "mirror", "remove", "p/a/...")
	n.must("east", "", "dir", "create", "p/a/c")
	n.must("east", "", "dir", "create", "p/last")
	sitetest.Eventually(t, "what is created is followed", func() bool { return n.line("p/last", "east") == "west followed" })
	if got := n.line("p/later", "north"); !strings.Contains(got, "removed here") {
		t.Errorf("what was removed: %q", got)
	}
	if copied, created := n.line("p/a/b", "east"), n.line("p/a/c", "east"); copied != "west followed" || !strings.Contains(created, "nobody asked") {
		t.Errorf("in a part that is no longer followed: %q, and created since %q", copied, created)
	}

	n.sites["east"].stop(t)
	if got := n.line("-", "east"); !strings.Contains(got, "not known") || n.line("p/x", "north") == "" {
		t.Errorf("a site that is away: %q", got)
	}
}
