package cli

import (
	"bytes"
	"regexp"
	"strings"
	"testing"

	"tidemark/cmd/tidemark/internal/term"
	"tidemark/events"
	"tidemark/internal/base/prose"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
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
	tier.Long(t)
	t.Parallel()
	n := startNamesakes(t)
	n.must("east", "", "image", "create", "p/a/b/disk", "--size", "1MiB")
	if got := n.line("p/a/b", "east"); got != "no site not followed: it was not requested" {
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
	if copied, created := n.line("p/a/b", "east"), n.line("p/a/c", "east"); copied != "west followed" || !strings.Contains(created, "not requested") {
		t.Errorf("in a part that is no longer followed: %q, and created since %q", copied, created)
	}

	n.sites["east"].stop(t)
	if got := n.line("-", "east"); !strings.Contains(got, "not known") || n.line("p/x", "north") == "" {
		t.Errorf("a site that is away: %q", got)
	}
}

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
	tier.Long(t)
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
	sitetest.Eventually(t, "the empty replica is freed", func() bool { return !strings.Contains(n.must("west", "", "dir", "list"), "p/x") })
	n.must("west", "", "mirror", "resync", "--from", "north", "p/x")
	n.follows("the new one is followed", "p/x/anew")
	n.must("west", "", "mirror", "resync", "--from", "east", "p/x")
	n.follows("what is here is kept", "p/x/of-east", "p/x/anew.conflict-")
}

// A site that has an unrelated directory of the name has no say in a change of role, nothing to give up in a
// split brain, and does not take the place of a source that is away.
func TestNamesakeHasNoPartInADirectory(t *testing.T) {
	tier.Long(t)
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
	// The choice between west's directory and its namesake has a table of its own, below that of the split brain.
	split, _, _ := strings.Cut(n.status(), namesakeTitle)
	if !strings.Contains(split, n.sites["north"].values["nats"]) {
		t.Errorf("no command for the split brain runs at north:\n%s", split)
	}
	if east := n.sites["east"].values["nats"]; strings.Contains(split, east) || strings.Contains(split, "east") {
		t.Errorf("the split brain involves east, at %s, too:\n%s", east, split)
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

func sampleSplit() *api.Split {
	at := events.Instant(1_800_000_000_000_000_000)
	return &api.Split{
		Peer: "west", Common: events.At(4097, 3), CommonExact: true, CommonTime: at,
		Ours: api.SplitSide{Site: "east", Primary: true, End: events.At(4097, 35), Entries: 32, Bytes: 8 << 20, Objects: 2},
		Theirs: api.SplitSide{
			Site: "west", Primary: true, End: events.At(8194, 1), Entries: 1, Bytes: 100, Objects: 1, Promoted: at,
			Tags: []api.SplitTag{{Tag: 8194, Reason: events.TagForced, Site: "west", At: at}},
		},
		Resolve: []prose.Text{prose.Read("tidemark --nats-url nats://127.0.0.1:4222 mirror resync --keep west --keep-refused vms/a # keeps the history of west")},
	}
}

// The primary shows the split brain that it is in, and what is said of it below the table is all
// that an operator needs.
func TestSplitBrainIsShown(t *testing.T) {
	m := overview.MirrorOf(api.Directory{Name: "vms/a", State: overview.Mapped}, api.Status{
		Role: events.Master, State: "ready", Split: sampleSplit(),
	})
	if m.State != overview.SplitBrain || !strings.Contains(m.Error.String(), "split brain with site west, diverged at 4097.3") {
		t.Errorf("%s: %s", m.State, m.Error)
	}
	if shown := (overview.Row{Mirror: m}).ShownState(); shown != overview.SplitBrain {
		t.Errorf("status shows %s", shown)
	}
	var out bytes.Buffer
	rows := term.NewTable(&out, 0)
	splitRows(rows, "vms/a", m.Split)
	if err := rows.Flush(); err != nil {
		t.Fatal(err)
	}
	want := `
vms/a: split brain with west, diverged at 4097.3 (2027-01-15T08:00:00Z)
SITE  PRIMARY  STANDS AT  ENTRIES SINCE  BYTES SINCE  OBJECTS CHANGED  LAST WRITE  USED BY  WHAT HAPPENED
east  yes      4097.35    32             8MiB         2                -           unknown  went on as before
west  yes      8194.1     1              100B         1                -           unknown  west was promoted by force at 2027-01-15T08:00:00Z
to resolve it, choose one:
tidemark --nats-url nats://127.0.0.1:4222 mirror resync --keep west --keep-refused vms/a # keeps the history of west
`
	if out.String() != want {
		t.Errorf("shown:\n%s", out.String())
	}
	m.Split.CommonExact, m.Split.CommonTime = false, 0
	if at := overview.DivergedAt(m.Split); at != "at or after 4097.3" {
		t.Error(at)
	}
}

// An image that was removed at the primary can be restored at the replica: in another directory while that
// follows, and in its own once it is promoted; also after a resync, and whatever was killed.
func TestRemovedImageIsRestored(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	n := &namesakes{t, map[string]*serving{}}
	for _, name := range []string{"east", "west"} {
		n.sites[name] = startServe(t, "--data", t.TempDir(), "--site", name, "--node", name+"1")
		n.must(name, "", "pool", "create", "p")
	}
	n.must("east", "", "image", "create", "p/x/disk0", "--size", "4MiB")
	n.must("east", "", "image", "create", "p/x/stays", "--size", "1MiB")
	n.must("east", "", "image", "fill", "p/x/disk0", "--offset", "1MiB", "--length", "64KiB", "--pattern", "5a")
	n.must("west", n.must("east", "", "mirror", "peer", "create-token", "p"), "mirror", "peer", "import-token", "p")
	n.must("west", "", "mirror", "add", "p/x")
	n.follows("west follows", "p/x/disk0", "p/x/stays")
	n.must("west", "", "mirror", "set", "p/x", "--keep-removed", "7d")
	sitetest.Eventually(t, "the setting is in force", func() bool {
		code, _, messages := n.run("west", "", "mirror", "trash", "list", "p/x")
		return code == 0 && !strings.Contains(messages, "not kept")
	})
	n.must("east", "", "image", "remove", "p/x/disk0")
	kept := func() bool { return strings.Contains(n.must("west", "", "mirror", "trash", "list", "p"), "p/x/disk0") }
	sitetest.Eventually(t, "the image is kept", kept)
	n.must("west", "", "mirror", "verify", "p/x")

	if code, _, messages := n.run("west", "", "mirror", "trash", "restore", "p/x/disk0", "back"); code != 5 || !strings.Contains(messages, "not primary") {
		t.Errorf("restored where the site follows: exit code %d: %s", code, messages)
	}
	if out := n.must("west", "", "mirror", "trash", "restore", "p/x/disk0", "p/rescued/back"); !strings.Contains(out, "64KiB") {
		t.Errorf("it came back as\n%s", out)
	}
	n.must("west", "", "mirror", "resync", "p/x")
	n.follows("the resync has ended", "p/x/stays")
	sitetest.Eventually(t, "the image outlasts it", kept)
	n.must("east", "", "mirror", "demote", "p/x")
	n.must("west", "", "mirror", "promote", "p/x")
	if out := n.must("west", "", "mirror", "trash", "restore", "p/x/disk0", "disk0"); !strings.Contains(out, "64KiB") {
		t.Errorf("it came back as\n%s", out)
	}
	n.must("west", "", "mirror", "trash", "remove", "p/x/disk0")
	if kept() {
		t.Error("it is still kept")
	}
}

func TestAddExplainsANamesakeThatIsPrimaryHere(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	n := startNamesakes(t)
	n.must("west", "", "image", "create", "p/x/of-west", "--size", "1MiB")
	code, _, messages := n.run("west", "", "mirror", "add", "p/x", "--from", "north")
	if code != 4 || !strings.Contains(messages, "site north has an unrelated directory") {
		t.Errorf("exit code %d: %s", code, messages)
	}
	for _, advised := range []string{
		"snap create p/x/of-west@s", "clone p/x/of-west@s p/y/of-west", "snap remove p/x/of-west@s", "image remove p/x/of-west",
		"dir remove p/x", "mirror add p/x --from north", "image info p/y/of-west",
	} {
		n.must("west", "", strings.Fields(advised)...)
	}
	n.follows("north's directory is followed", "p/x/of-north")
	if code, _, messages = n.run("west", "", "mirror", "add", "p/x"); code != 4 || strings.Contains(messages, "unrelated") {
		t.Errorf("at a replica: exit code %d: %s", code, messages)
	}
}

func TestRenamedReplicaCanBeCloned(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	n := startNamesakes(t)
	n.must("north", "", "snap", "create", "p/x/of-north@last")
	n.must("west", "", "mirror", "add", "p/x", "--from", "north")
	n.follows("north's directory is followed", "p/x/of-north")
	n.must("west", "", "mirror", "set", "p/x", "--delay", "1h")
	n.must("north", "", "snap", "remove", "p/x/of-north@last")
	n.must("north", "", "image", "remove", "p/x/of-north")
	n.must("north", "", "dir", "remove", "p/x")
	sitetest.Eventually(t, "the replica ends", func() bool { return strings.Contains(n.status(), "mirror keep") })

	n.must("west", "", "mirror", "add", "p/x", "--from", "east")
	n.follows("east's directory has the name", "p/x/of-east")
	renamed := regexp.MustCompile(`p/x\.ended-\w+`).FindString(n.must("west", "", "dir", "list"))
	n.must("west", "", "clone", renamed+"/of-north@last", "p/saved/disk", "--wait")
	n.must("west", "", "mirror", "remove", "--ended", renamed)
	n.must("west", "", "image", "info", "p/saved/disk")
}
