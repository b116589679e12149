package events

import (
	"bytes"
	"encoding/hex"
	"errors"
	"flag"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

// update creates fixtures that are missing. One that is there is never written again:
// it is what a release has stored.
var update = flag.Bool("update", false, "create missing golden files")

const (
	sampleInstant = Instant(1_795_132_800_123_456_789)
	sampleID      = DirectoryID("0123456789abcdef")
)

// fixture is a frozen message with what it means.
type fixture struct {
	name   string
	encode func(t *testing.T) []byte
	decode func(msg []byte) (any, error)
	want   any
}

func decodeFact(msg []byte) (any, error)    { return Unmarshal(msg) }
func decodeJournal(msg []byte) (any, error) { return DecodeJournal(msg) }
func decodePart(msg []byte) (any, error)    { return DecodeObjectPart(msg) }
func decodeFrame(msg []byte) (any, error)   { return DecodeFeedFrame(msg) }

func decodeFeed(msg []byte) (any, error) {
	f, err := DecodeFeedFrame(msg)
	if err != nil {
		return nil, err
	}
	var items []FeedItem
	return items, FeedItems(f.Items, func(i FeedItem) error { items = append(items, i); return nil })
}

func fixtures() []fixture {
	var all []fixture
	for _, f := range sampleFacts() {
		all = append(all, factFixture(f.Kind(), f))
	}
	for name, e := range sampleEvents() {
		all = append(all, batchFixture(name, []Entry{sampleEntry(e)}))
	}
	released := sampleEvents()
	maps.DeleteFunc(released, func(_ string, e Event) bool { return e.kind() == kindImageFilled || e.kind() >= kindJobCreated })
	all = append(all, batchFixture("batch", entriesOf(firstEvents())), batchFixture("batch_all", entriesOf(released)))
	part := sampleEntry(Written{Image: 3, Offset: 1 << 20, Data: []byte("part")})
	part.Part = Part{Index: 1, Count: 128}
	all = append(all, batchFixture("part", []Entry{part}))
	claim := sampleClaim()
	msg, mark := claim.Encode(sampleInstant)
	claim.Mark, claim.Predecessor.Time = mark, 0 // the predecessor's time is not on the wire
	object, layered, same := samplePart(), sampleLayerPart(), sampleLayerPart()
	same.Same = []byte{1, 0, 0, 0, 0, 0, 0, 0}
	checked := same
	checked.Good, checked.Bad, checked.Expected = []byte{1, 2, 0, 0, 0, 0, 0, 0}, []byte{0, 0, 1, 0, 0, 0, 0, 0}, []byte{9, 8, 7, 6}
	resync := AcquireRequested{
		Assignment: sampleAssignment(), Pool: "vms", Path: "/prod/db", Resync: 300, KeepRefused: true, At: sampleInstant,
	}
	resync.Role = Slave
	ofCopy := sampleAssignment()
	ofCopy.Copy = true
	replacing := RequestRecord{Assignment: sampleAssignment(), Promote: true, Replace: true, At: sampleInstant}
	turn := sampleTurn()
	source := &Source{Directory: "fedcba9876543210", Name: "vms/prod", Position: At(0x2007, 41), Time: sampleInstant - 1000, Node: "n1", Drill: true}
	return append(all,
		factFixture("directory_created_clone", &DirectoryCreated{Directory: sampleID, Pool: "vms", Path: "/drill", At: sampleInstant, ClonedFrom: source}),
		factFixture("acquire_clone", &AcquireRequested{Assignment: sampleAssignment(), Pool: "vms", Path: "/drill", At: sampleInstant, ClonedFrom: source}),
		factFixture("acquire_copy", &AcquireRequested{Assignment: ofCopy, Pool: "vms", Path: "/prod/db", At: sampleInstant}),
		factFixture("positions_fenced_copy", &PositionsFenced{Directory: sampleID, Node: "n2", Epoch: 301, At: sampleInstant}),
		factFixture("assignments_replacing", &AssignmentsRestated{
			Directory: sampleID, Replacing: new(sampleMark()), DiscardFailure: &FailureRecord{Request: replacing},
		}),
		factFixture("lifecycle_derived", &turn),
		factFixture("acquire_resync", &resync),
		factFixture("token_created_key", &TokenCreated{
			Pool: "vms", Token: "t1", SecretHash: []byte{0, 1, 0xfe, 0xff}, Expires: sampleInstant + 1, At: sampleInstant, Key: "UABC",
		}),
		factFixture("peer_added_key", &PeerAdded{
			Pool: "vms", Peer: "00ff", Site: "west", URL: "tls://west:4222", Direction: ReceiveAndSend,
			Number: 4095, Token: "t1", At: sampleInstant, Key: "UDEF", Auth: true,
		}),
		factFixture("acquire_requested_elsewhere", &AcquireRequested{
			Assignment: sampleAssignment(), Pool: "vms", Path: "/prod/db", At: sampleInstant, Elsewhere: true,
		}),
		factFixture("release_requested_discard", &ReleaseRequested{
			Assignment: sampleAssignment(), Pool: "vms", Path: "/prod/db", At: sampleInstant, Discard: true,
		}),
		factFixture("directory_measured_unheard", &DirectoryMeasured{
			Directory: sampleID, Client: "west.n1", Node: "n1", Bytes: 1 << 33, Complete: true, Unheard: true, Applied: At(0x2007, 40), Aside: 2, At: sampleInstant,
		}),
		factFixture("head_heard_source", &HeadHeard{
			Directory: sampleID, Client: "west.n1", Source: "east", Head: sampleMark(), At: sampleInstant,
		}),
		factFixture("head_heard_reads", &HeadHeard{
			Directory: sampleID, Client: "west.n1", Source: "east", Head: sampleMark(), At: sampleInstant, Reads: 4,
		}),
		factFixture("head_reads", &HeadAdvanced{Directory: sampleID, Logged: sampleMark(), Safe: sampleMark(), At: sampleInstant, Reads: 4}),
		factFixture("head_passed_on", &HeadAdvanced{
			Directory: sampleID, Logged: sampleMark(), Safe: sampleMark(), At: sampleInstant,
			Origin: &Origin{Logged: sampleMark(), At: sampleInstant, Age: 1500 * time.Millisecond},
		}),
		factFixture("head_passed_on_site", &HeadAdvanced{
			Directory: sampleID, Logged: sampleMark(), Safe: sampleMark(), At: sampleInstant,
			Origin: &Origin{Logged: sampleMark(), At: sampleInstant, Age: 1500 * time.Millisecond, Site: "east"},
		}),
		factFixture("position_held", &PositionCommitted{
			Directory: sampleID, Client: "west.n1", Role: Slave, State: ClientConnected, Mark: sampleMark(), At: sampleInstant,
			Incarnation: "cafe", Epoch: 300,
		}),
		factFixture("position_idle", &PositionCommitted{
			Directory: sampleID, Client: "west.n1", Role: Slave, State: ClientConnected, Mark: sampleMark(), At: sampleInstant,
			Idle: 5 * time.Hour,
		}),
		fixture{"tag", func(*testing.T) []byte { return msg }, decodeJournal, &claim},
		fixture{"object", func(*testing.T) []byte { return object.Encode() }, decodePart, &object},
		fixture{"object_layer", func(*testing.T) []byte { return layered.Encode() }, decodePart, &layered},
		fixture{"object_same", func(*testing.T) []byte { return same.Encode() }, decodePart, &same},
		fixture{"object_checked", func(*testing.T) []byte { return checked.Encode() }, decodePart, &checked},
		fixture{"feed", func(*testing.T) []byte { return sampleFrame().Encode() }, decodeFeed, sampleItems()},
		fixture{"feed_shared", func(*testing.T) []byte { return sharedFrame().Encode() }, decodeFrame, sharedFrame()},
	)
}

func factFixture(name string, f Fact) fixture {
	return fixture{name, func(t *testing.T) []byte {
		msg, err := Marshal(f)
		if err != nil {
			t.Fatal(err)
		}
		return msg
	}, decodeFact, f}
}

func entriesOf(sample map[string]Event) []Entry {
	var entries []Entry
	for _, e := range sample {
		entries = append(entries, Entry{Event: e, Before: []Position{}})
	}
	slices.SortFunc(entries, func(a, b Entry) int { return int(a.Event.kind()) - int(b.Event.kind()) })
	return entries
}

func batchFixture(name string, entries []Entry) fixture {
	b := NewBatchBuilder(nil)
	for _, e := range entries {
		b.Append(e)
	}
	msg, end := b.Seal(0x2007, sampleMark(), At(0x2007, 39), sampleInstant)
	want := &Batch{
		Tag: 0x2007, First: 42, Before: sampleMark().Chain, Safe: At(0x2007, 39), Entries: entries, End: end,
	}
	return fixture{name, func(*testing.T) []byte { return msg }, decodeJournal, want}
}

func golden(name string) string { return filepath.Join("testdata", "golden", name+".v1.hex") }

func readGolden(t testing.TB, name string) []byte {
	t.Helper()
	text, err := os.ReadFile(golden(name))
	if err != nil {
		t.Fatal(err)
	}
	msg, err := hex.DecodeString(strings.Join(strings.Fields(string(text)), ""))
	if err != nil {
		t.Fatalf("%s: %v", golden(name), err)
	}
	return msg
}

// createGolden writes a fixture unless it is there.
func createGolden(t *testing.T, name string, msg []byte) {
	t.Helper()
	f, err := os.OpenFile(golden(name), os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o644)
	if errors.Is(err, fs.ErrExist) {
		return
	}
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	for line := range slices.Chunk(msg, 32) {
		if _, err := fmt.Fprintf(f, "%x\n", line); err != nil {
			t.Fatal(err)
		}
	}
}

// TestGolden proves that what was ever stored still means the same, and that the
// program still writes it.
func TestGolden(t *testing.T) {
	for _, f := range fixtures() {
		t.Run(f.name, func(t *testing.T) {
			if *update {
				createGolden(t, f.name, f.encode(t))
			}
			msg := readGolden(t, f.name)
			got, err := f.decode(msg)
			if err != nil {
				t.Fatal(err)
			}
			if diff := cmp.Diff(f.want, got); diff != "" {
				t.Errorf("decoded (-want +got):\n%s", diff)
			}
			if again := f.encode(t); !bytes.Equal(again, msg) {
				t.Errorf("encoded again:\n%x\nstored:\n%x", again, msg)
			}
		})
	}
}

// TestGoldenIsComplete proves that each kind of the closed sets has a fixture, and each
// fixture a kind.
func TestGoldenIsComplete(t *testing.T) {
	want := map[string]bool{
		"acquire_resync":              true,
		"acquire_requested_elsewhere": true,
		"release_requested_discard":   true,
		"batch":                       true,
		"batch_all":                   true,
		"directory_measured_unheard":  true,
		"head_heard_source":           true,
		"head_heard_reads":            true,
		"head_reads":                  true,
		"head_passed_on":              true,
		"head_passed_on_site":         true,
		"lifecycle_derived":           true,
		"object":                      true,
		"object_layer":                true,
		"object_same":                 true,
		"object_checked":              true,
		"feed":                        true,
		"feed_shared":                 true,
		"part":                        true,
		"peer_added_key":              true,
		"acquire_copy":                true,
		"assignments_replacing":       true,
		"acquire_clone":               true,
		"directory_created_clone":     true,
		"positions_fenced_copy":       true,
		"position_held":               true,
		"position_idle":               true,
		"tag":                         true,
		"token_created_key":           true,
	}
	for _, f := range AllFacts() {
		want[f.Kind()] = true
	}
	kinds := map[eventKind]string{}
	for name, e := range sampleEvents() {
		want[name] = true
		kinds[e.kind()] = name
	}
	for k := range 256 {
		if _, known := fieldCount(eventKind(k)); known && kinds[eventKind(k)] == "" {
			t.Errorf("no sample of event kind %d", k)
		}
	}
	files, err := filepath.Glob(golden("*"))
	if err != nil {
		t.Fatal(err)
	}
	got := map[string]bool{}
	for _, file := range files {
		got[strings.TrimSuffix(filepath.Base(file), ".v1.hex")] = true
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("fixtures (-want +got):\n%s", diff)
	}
}

// TestEveryFactIsListed reads the package's source for types that call themselves a fact.
func TestEveryFactIsListed(t *testing.T) {
	listed := map[string]bool{"*events.StreamSnapshot": true} // it is never published
	for _, f := range AllFacts() {
		name := fmt.Sprintf("%T", f)
		if listed[f.Kind()] {
			t.Errorf("the kind of %s is listed twice", name)
		}
		listed[name], listed[f.Kind()] = true, true
	}
	for _, name := range receiversOf(t, "Kind") {
		if !listed["*events."+name] {
			t.Errorf("%s is not in everyFact", name)
		}
	}
}

// receiversOf returns the types of the package that have a method.
func receiversOf(t *testing.T, method string) []string {
	t.Helper()
	files, err := filepath.Glob("*.go")
	if err != nil {
		t.Fatal(err)
	}
	var names []string
	for _, file := range files {
		parsed, err := parser.ParseFile(token.NewFileSet(), file, nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		for _, d := range parsed.Decls {
			f, ok := d.(*ast.FuncDecl)
			if !ok || f.Recv == nil || f.Name.Name != method {
				continue
			}
			if star, ok := f.Recv.List[0].Type.(*ast.StarExpr); ok {
				names = append(names, star.X.(*ast.Ident).Name)
			}
		}
	}
	if len(names) == 0 {
		t.Fatalf("no type has a method %s", method)
	}
	return names
}

func TestGoldenPeerRemovalTold(t *testing.T) {
	const name = "peer_removal_told"
	want := &PeerRemovalTold{Pool: "vms", Peer: "00ff", At: sampleInstant}
	msg, err := Marshal(want)
	if err != nil {
		t.Fatal(err)
	}
	if *update {
		createGolden(t, name, msg)
	}
	stored := readGolden(t, name)
	got, err := Unmarshal(stored)
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(Fact(want), got); diff != "" || !bytes.Equal(msg, stored) {
		t.Errorf("decoded (-want +got):\n%s\nencoded again: %x", diff, msg)
	}
}

// Settings of journals are read by all nodes of a site, of other versions too.
func TestJournalSettingsAreStored(t *testing.T) {
	f := &JournalConfigured{Directory: sampleID, Pool: "vms", At: sampleInstant, JournalSettings: JournalSettings{
		LimitBytes: 1 << 36, LagBytes: -1, LagAge: 48 * time.Hour, FlushBytes: 4096, FlushEntries: 64, FlushAge: 5 * time.Millisecond,
		WritethroughUntilFlush: -1, NeverDisconnect: map[string]string{"00ff": "west"},
	}}
	if *update {
		createGolden(t, f.Kind(), factFixture("", f).encode(t))
	}
	got, err := Unmarshal(readGolden(t, f.Kind()))
	if diff := cmp.Diff(Fact(f), got); diff != "" || err != nil {
		t.Errorf("%v\n%s", err, diff)
	}
}

// What is said in the line of first syncs is read by all nodes of a site, of other versions too.
func TestSyncLineIsStored(t *testing.T) {
	for _, f := range []Fact{
		&SyncQueued{Directory: sampleID, Node: "n1", Epoch: 300, Standing: SyncClaims, At: sampleInstant},
		&FirstSyncsBounded{Most: 7, At: sampleInstant},
	} {
		if *update {
			createGolden(t, f.Kind(), factFixture("", f).encode(t))
		}
		got, err := Unmarshal(readGolden(t, f.Kind()))
		if diff := cmp.Diff(f, got); diff != "" || err != nil {
			t.Errorf("%s: %v\n%s", f.Kind(), err, diff)
		}
	}
}
