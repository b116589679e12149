package harness

import (
	"bytes"
	"context"
	"crypto/sha256"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"tidemark/internal/nbd/nbdclient"
	"tidemark/internal/proto/api"
)

// Position is TAG.ENTRY as JSON shows it.
type Position struct {
	Tag   uint32 `json:"tag"`
	Entry uint32 `json:"entry"`
}

// Before orders positions.
func (p Position) Before(q Position) bool {
	return p.Tag < q.Tag || p.Tag == q.Tag && p.Entry < q.Entry
}

// MirrorState is what `mirror status` says of one directory.
type MirrorState struct {
	Directory string   `json:"directory"`
	Role      string   `json:"role"`
	Primary   string   `json:"primary"`
	State     string   `json:"state"`
	Error     string   `json:"error"`
	Ended     any      `json:"ended"`
	Tag       uint32   `json:"tag"`
	Position  Position `json:"position"`
	Received  Position `json:"received"`
	Entries   uint64   `json:"entries_behind"`
	Bytes     uint64   `json:"bytes_behind"`
	Seconds   float64  `json:"seconds_behind"`
	Unheard   float64  `json:"seconds_unheard"`
	Progress  *struct {
		Objects uint64 `json:"objects"`
		Total   uint64 `json:"objects_total"`
		Bytes   uint64 `json:"bytes"`
	} `json:"progress"`
	Split *split `json:"split"`
	Nodes []struct {
		Node     string   `json:"node"`
		State    string   `json:"state"`
		Position Position `json:"position"`
		Entries  uint64   `json:"entries_behind"`
	} `json:"nodes"`
}

// split describes how the history of a site has diverged from that of another one.
type split struct {
	Peer    string    `json:"peer"`
	Common  Position  `json:"common"` // the last one that both have
	Ours    splitSide `json:"ours"`
	Theirs  splitSide `json:"theirs"`
	Resolve []string  `json:"resolve"` // command lines
}

// splitSide is one side's history after the common position.
type splitSide struct {
	Site    string `json:"site"`
	Primary bool   `json:"primary"`
	Entries uint64 `json:"entries"`
	Bytes   uint64 `json:"bytes"`
	Objects uint64 `json:"objects_changed"`
}

// Mirror returns the status of one directory.
func (s *Site) Mirror(dir string) MirrorState {
	s.T.Helper()
	all := Query[[]MirrorState](s, "mirror", "status", dir)
	if len(all) != 1 {
		s.T.Fatalf("%d directories of name %s", len(all), dir)
	}
	return all[0]
}

func (s *Site) MirrorNow(dir string) (MirrorState, error) {
	s.T.Helper()
	all, err := Try[[]MirrorState](s, "mirror", "status", dir)
	if err == nil {
		err = Unless(len(all) == 1, "%d directories of name %s", len(all), dir)
	}
	if err != nil {
		return MirrorState{}, err
	}
	return all[0], nil
}

// Peers makes west follow a pool of east's, both ways.
func Peers(t testing.TB, pool string, east, west *Site) {
	t.Helper()
	for _, s := range []*Site{east, west} {
		s.EnsurePool(pool)
		s.Must("mirror", "enable", pool)
	}
	token := filepath.Join(west.Dir, "token")
	if err := os.WriteFile(token, []byte(east.Must("mirror", "peer", "create-token", pool)), 0o600); err != nil {
		t.Fatal(err)
	}
	west.Must("mirror", "peer", "import-token", pool, "--token-file", token)
}

// Pair starts two sites that are peers in pool vms.
func Pair(t testing.TB, eastFlags ...string) (east, west *Site) {
	t.Helper()
	east, west = NewSite(t, "east", eastFlags...), NewSite(t, "west")
	east.Launch()
	west.Launch()
	east.AwaitReady(t)
	west.AwaitReady(t)
	Peers(t, "vms", east, west)
	return east, west
}

// LinkedPair is pair with a link between the sites that can fail: west reaches east
// only over it.
func LinkedPair(t testing.TB) (east, west *Site, wire *Link) {
	t.Helper()
	east, west = NewSite(t, "east"), NewSite(t, "west")
	wire = NewLink(t, east.NATS, 0)
	east.Flags = []string{"--advertise", wire.URL()}
	east.Launch()
	west.Launch()
	east.AwaitReady(t)
	west.AwaitReady(t)
	Peers(t, "vms", east, west)
	return east, west, wire
}

// AwaitLevel waits until a follower has applied all that its source has, which must not
// be written to meanwhile, and returns the position.
func AwaitLevel(t testing.TB, source, follower *Site, dir string) Position {
	t.Helper()
	var at Position
	Await(t, WaitTimeout, follower.Name+" is level with "+source.Name, func() error {
		from, err := source.MirrorNow(dir)
		if err != nil {
			return err
		}
		to, err := follower.MirrorNow(dir)
		if err != nil {
			return err
		}
		at = to.Position
		return Unless(from.Role == "master" && to.State == "replaying" && to.Entries == 0 && from.Position == to.Position,
			"%s is %s at %v, %s is %s at %v, lagging by %d entries: %s",
			source.Name, from.Role, from.Position, follower.Name, to.State, to.Position, to.Entries, to.Error)
	})
	return at
}

// RecreateCopy drops a site's copy of a directory and has it made again.
func (s *Site) RecreateCopy(dir string) {
	s.T.Helper()
	s.Must("mirror", "remove", dir)
	s.AddAgain(dir)
}

// AddAgain has a site follow a directory whose copy there was just removed.
func (s *Site) AddAgain(dir string) {
	s.T.Helper()
	s.MustUnless("the former copy goes", "mirror", "add", dir)
}

// Promote makes a follower primary, in order, as soon as it has the demotion of the former
// primary and that one can be asked.
func (s *Site) Promote(dir string) {
	s.T.Helper()
	s.MustUnless("the demotion is on its way", "mirror", "promote", dir)
}

// AwaitState waits until a directory's mirror state is the one that is wanted.
func (s *Site) AwaitState(dir, state string) MirrorState {
	s.T.Helper()
	var m MirrorState
	Await(s.T, WaitTimeout, dir+" at "+s.Name+" is "+state, func() (err error) {
		m, err = s.MirrorNow(dir)
		if err != nil {
			return err
		}
		return Unless(m.State == state, "it is %s at %v: %s", m.State, m.Position, m.Error)
	})
	return m
}

const readBytes = 1 << 20

// Contents reads a whole image and passes it on in pieces.
func (s *Site) Contents(image string, each func(offset uint64, p []byte)) {
	s.T.Helper()
	offset := uint64(0)
	Await(s.T, 2*WaitTimeout, "read "+image+" at "+s.Name, func() error {
		conn := s.Dial(image)
		defer HangUp(conn)
		return readFrom(conn, &offset, each)
	})
}

// readFrom reads an image to its end and moves offset along, so that a reader whose
// directory is being opened again goes on where it stood.
func readFrom(conn *nbdclient.Conn, offset *uint64, each func(offset uint64, p []byte)) error {
	ctx, cancel := context.WithTimeout(context.Background(), 2*WaitTimeout)
	defer cancel()
	buffer := make([]byte, readBytes)
	for *offset < conn.Size() {
		part := buffer[:min(readBytes, conn.Size()-*offset)]
		if err := conn.ReadAt(ctx, part, *offset); err != nil {
			return err
		}
		each(*offset, part)
		*offset += uint64(len(part))
	}
	return nil
}

// Digest returns the SHA-256 of an image's content.
func (s *Site) Digest(image string) [sha256.Size]byte {
	s.T.Helper()
	h := sha256.New()
	s.Contents(image, func(_ uint64, p []byte) { h.Write(p) }) // a hash takes everything
	return [sha256.Size]byte(h.Sum(nil))
}

// SameContent fails the test unless images read the same at both sites.
func SameContent(t testing.TB, a, b *Site, images ...string) {
	t.Helper()
	for _, image := range images {
		if a.Digest(image) != b.Digest(image) {
			t.Errorf("%s differs between %s and %s", image, a.Name, b.Name)
		}
	}
}

// Allocated returns how many bytes of an image are no hole.
func (s *Site) Allocated(image string) uint64 {
	s.T.Helper()
	conn := s.Dial(image)
	defer HangUp(conn)
	ctx, cancel := context.WithTimeout(context.Background(), WaitTimeout)
	defer cancel()
	extents, err := conn.Extents(ctx, 0, conn.Size())
	if err != nil {
		s.T.Fatal(err)
	}
	var sum uint64
	for _, e := range extents {
		if !e.Hole {
			sum += e.Length
		}
	}
	return sum
}

// Lifecycle returns the lifecycle events of one kind, oldest first.
func (s *Site) Lifecycle(what string) []string {
	s.T.Helper()
	var details []string
	for line := range strings.Lines(s.Must("events", "--stream", "LIFECYCLE")) {
		if e := DecodeLine(s.T, line); e.Event["what"] == what {
			detail, _ := e.Event["detail"].(string)
			details = append(details, detail)
		}
	}
	return details
}

// Seconds is how long something took, for the log of a test.
func Seconds(since time.Time) string { return time.Since(since).Round(10 * time.Millisecond).String() }

// synchrony is how a synchronous directory stands.
type synchrony struct {
	State    string `json:"state"`
	Why      string `json:"why"`
	Starting bool   `json:"starting"`
}

// AwaitMirrored waits until a replica follows, however far it lags.
func AwaitMirrored(t *testing.T, s *Site, dir string) {
	t.Helper()
	Await(t, WaitTimeout, s.Name+" follows", func() error {
		m, err := s.MirrorNow(dir)
		if err != nil {
			return err
		}
		return Unless(m.State == "replaying", "%s: %s", m.State, m.Error)
	})
}

func (s *Site) ConflictImages(directory string) []api.Image {
	s.T.Helper()
	return slices.DeleteFunc(Query[[]api.Image](s, "image", "list", directory), func(i api.Image) bool { return i.ConflictOf == "" })
}

func AwaitLevelWithin(t *testing.T, source, follower *Site, limit time.Duration) {
	t.Helper()
	Await(t, limit, follower.Name+" is level with "+source.Name, func() error {
		from, err := source.MirrorNow(NumbersDir)
		if err != nil {
			return err
		}
		to, err := follower.MirrorNow(NumbersDir)
		if err != nil {
			return err
		}
		return Unless(to.State == "replaying" && from.Position == to.Position, "%s at %v, not %v: %s", to.State, to.Position, from.Position, to.Error)
	})
}

func (s *Site) ExpectPrefix(image, want string) {
	s.T.Helper()
	s.Contents(image, func(offset uint64, p []byte) {
		if offset == 0 && !bytes.HasPrefix(p, []byte(want)) {
			s.T.Errorf("%s at %s begins with %q, want %q", image, s.Name, p[:len(want)], want)
		}
	})
}

// FollowAll creates directories with one disk each, and waits until west has them.
func FollowAll(t *testing.T, east, west *Site, dirs ...string) {
	t.Helper()
	for _, dir := range dirs {
		east.CreateImage(dir+"/disk", "1MiB")
	}
	west.Must("mirror", "add", "vms", "--all")
	for _, dir := range dirs {
		AwaitLevel(t, east, west, dir)
	}
}

// AwaitSynchrony waits until vms/prod is in a state, for a reason.
func AwaitSynchrony(s *Site, state, why string) {
	s.T.Helper()
	Await(s.T, WaitTimeout, s.Name+" is "+state, func() error {
		all, err := Try[[]struct{ Synchronous synchrony }](s, "mirror", "status", "vms/prod")
		if err != nil {
			return err
		}
		is := all[0].Synchronous
		return Unless(is.State == state && !is.Starting && Contains(is.Why, why), "it is %+v", is)
	})
}
