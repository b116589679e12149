package main

import (
	"strings"
	"testing"

	"tidemark/internal/harness/sitetest"
)

// namesakes are two sites with unrelated directories of one name, p/x, and west, a peer of both.
type namesakes struct {
	t     *testing.T
	sites map[string]*serving
}

func startNamesakes(t *testing.T) *namesakes {
	t.Helper()
	n := &namesakes{t, map[string]*serving{}}
	for _, name := range []string{"east", "north", "west"} {
		n.sites[name] = startServe(t, "--data", t.TempDir(), "--site", name, "--node", name+"1")
	}
	n.must("west", "", "pool", "create", "p")
	for _, name := range []string{"east", "north"} {
		n.must(name, "", "pool", "create", "p")
		n.must(name, "", "image", "create", "p/x/of-"+name, "--size", "1MiB")
		n.must("west", n.must(name, "", "mirror", "peer", "create-token", "p"), "mirror", "peer", "import-token", "p")
	}
	return n
}

func (n *namesakes) run(site, in string, args ...string) (int, string, string) {
	return tidemark(n.t, in, append(args, "--nats-url", n.sites[site].values["nats"])...)
}

func (n *namesakes) must(site, in string, args ...string) string {
	n.t.Helper()
	code, out, messages := n.run(site, in, args...)
	if code != 0 {
		n.t.Fatalf("%s: %v: exit code %d: %s", site, args, code, messages)
	}
	return out
}

// follows waits until west follows and has just some images.
func (n *namesakes) follows(what string, images ...string) {
	n.t.Helper()
	sitetest.Eventually(n.t, what, func() bool {
		_, out, _ := n.run("west", "", "image", "list", "p/x")
		found := strings.Contains(n.status(), "replaying")
		for _, image := range images {
			found = found && strings.Contains(out, image)
		}
		return found && strings.Count(out, "p/x/") == len(images)
	})
}

// status is that of the replica at west.
func (n *namesakes) status() string {
	_, out, _ := n.run("west", "", "mirror", "status", "p/x")
	return out
}

// A site follows the one of several directories of a name that was meant, whatever it is asked for later,
// until another one is named.
func TestReplicaBelongsToOneSource(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	n := startNamesakes(t)
	code, _, messages := n.run("west", "", "mirror", "add", "p/x")
	if code != 5 || !strings.Contains(messages, "sites east and north have different directories p/x") || !strings.Contains(messages, "mirror add --from") {
		t.Errorf("add without a site: exit code %d: %s", code, messages)
	}
	if code, _, messages = n.run("west", "", "mirror", "add", "p/x", "--from", "south"); code != 3 {
		t.Errorf("add from a site that is none: exit code %d: %s", code, messages)
	}
	n.must("west", "", "mirror", "add", "p/x", "--from", "north")
	n.follows("north's directory is followed", "p/x/of-north")
	n.must("west", "", "mirror", "resync", "p/x")
	n.follows("a resync changes nothing of that", "p/x/of-north")

	// The directory is removed where it came from, and created again.
	n.must("north", "", "image", "remove", "p/x/of-north")
	n.follows("the removal has arrived: else the image would be kept")
	n.must("north", "", "dir", "remove", "p/x")
	n.must("north", "", "image", "create", "p/x/anew", "--size", "1MiB")
	const remedy = "mirror resync --from "
	sitetest.Eventually(t, "the replica says that it is another one", func() bool {
		out := n.status()
		return strings.Contains(out, "disconnected") && strings.Contains(out, remedy)
	})
	n.must("west", "", "mirror", "resync", "p/x")
	sitetest.Eventually(t, "a resync finds nobody to take from", func() bool {
		out := n.status()
		return strings.Contains(out, "resync") && strings.Contains(out, remedy)
	})
	n.must("west", "", "mirror", "resync", "--from", "north", "p/x")
	n.follows("the new one is followed", "p/x/anew")
	n.must("west", "", "mirror", "resync", "--from", "east", "p/x")
	n.follows("what is here is kept", "p/x/of-east", "p/x/anew.conflict-")
}

// A site that has an unrelated directory of the name has no say in a change of role, nothing to give up in a
// split brain, and does not take the place of a source that is away.
func TestNamesakeHasNoPartInADirectory(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	n := startNamesakes(t)
	n.must("west", "", "mirror", "add", "p/x", "--from", "north")
	n.follows("north's directory is followed", "p/x/of-north")
	n.must("north", "", "mirror", "demote", "p/x")
	n.must("west", "", "mirror", "promote", "p/x")

	if code, _, messages := n.run("west", "", "mirror", "resync", "--keep", "east", "p/x"); code != 5 || !strings.Contains(messages, "nothing to do with") {
		t.Errorf("giving way to the other directory: exit code %d: %s", code, messages)
	}
	n.must("north", "", "mirror", "promote", "--force", "p/x")
	sitetest.Eventually(t, "the split brain is shown", func() bool { return strings.Contains(n.status(), "mirror resync --keep") })
	if out, east := n.status(), n.sites["east"].values["nats"]; strings.Contains(out, east) {
		t.Errorf("what resolves it is said to east, at %s, too:\n%s", east, out)
	}
	n.must("west", "", "mirror", "resync", "--keep", "north", "p/x")
	n.follows("west follows north again", "p/x/of-north")

	n.sites["north"].stop(t)
	var out string
	sitetest.Eventually(t, "west has looked for another source", func() bool {
		out = n.status()
		return strings.Contains(out, "connection refused") || strings.Contains(out, "--from")
	})
	if strings.Contains(out, "--from") {
		t.Errorf("the other directory is offered in the place of one that is away:\n%s", out)
	}
}
