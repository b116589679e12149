package replayer

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/host/source"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
)

// blockOf returns a block that begins with text.
func blockOf(text string) []byte {
	return append([]byte(text), make([]byte, store.BlockSize-len(text))...)
}

// newOneWayPair starts two sites of which west follows east, and east cannot reach west but accepts its repairs.
func newOneWayPair(t testing.TB) (east, west *party) {
	t.Helper()
	return newReceivingPair(t, true)
}

func newReceivingPair(t testing.TB, acceptRepairs bool) (east, west *party) {
	t.Helper()
	east, west = newParty(t, "east", eastID), newParty(t, "west", westID)
	for p, peer := range map[*party]*events.PeerAdded{
		east: {Pool: "vms", Peer: west.at.Node.Site.UUID, Site: "west", Direction: events.SendOnly, AcceptRepairs: acceptRepairs},
		west: {Pool: "vms", Peer: east.at.Node.Site.UUID, Site: "east", Direction: events.ReceiveOnly, URL: east.at.Server.URL()},
	} {
		for _, fact := range []events.Fact{&events.MirrorEnabled{Pool: "vms"}, peer} {
			if _, err := p.at.Bus.Publish(t.Context(), events.StreamPools, fact); err != nil {
				t.Fatal(err)
			}
		}
	}
	return east, west
}

// withTwoBlocks gives a pair an image of one layer, whose blocks begin with "first" and "second".
func withTwoBlocks(east, west *party) {
	east.own("")
	must(east, api.ImageCreate, api.ImageCreateRequest{Image: "disk0", Size: 1 << 20, ObjectSize: 1 << 20})
	east.write("disk0", append(blockOf("first"), blockOf("second")...), 0)
	west.follow()
	west.sameAs(east)
}

// firstLayerFile returns the name of the first layer's file with a suffix.
func (p *party) firstLayerFile(suffix string) string {
	return filepath.Join(p.at.Node.ReplicaDir(p.id), "layers", "1"+suffix)
}

// firstStored returns the first block in the first layer's file.
func (p *party) firstStored() []byte {
	p.t.Helper()
	data, err := os.ReadFile(p.firstLayerFile(".img"))
	if err != nil {
		p.t.Fatal(err)
	}
	return data[:store.BlockSize]
}

// spoilFirstChecksum changes the checksum of the first block of an owner, which is stopped meanwhile.
func (p *party) spoilFirstChecksum() {
	p.t.Helper()
	p.restartOwner()
	sums, err := os.ReadFile(p.firstLayerFile(".sum"))
	if err == nil {
		sums[0] ^= 1
		err = os.WriteFile(p.firstLayerFile(".sum"), sums, 0o600)
	}
	if err != nil {
		p.t.Fatal(err)
	}
	p.own("")
}

// offerOf returns an offer of one block of a follower's disk0, as if that had other content and a state.
func (p *party) offerOf(block uint64, data []byte, state store.BlockState) store.Offer {
	p.t.Helper()
	integrity := p.follower.followers.Get(p.id).Status.Copy().Store.Integrity()
	offer, err := integrity.Offer(1, 0, store.BlockRange(block, block+1), store.OfferOptions{Depth: store.ReadData})
	if err != nil {
		p.t.Fatal(err)
	}
	offer.Data, offer.States[0], offer.Sums[0] = data, state, store.ChecksumOf(block, data)
	return offer
}

// plant stores other content in a block of a follower's disk0, in a way that no checksum shows.
func (p *party) plant(block uint64, text string, state store.BlockState) {
	p.t.Helper()
	integrity := p.follower.followers.Get(p.id).Status.Copy().Store.Integrity()
	if _, err := integrity.Overrule(p.t.Context(), p.offerOf(block, blockOf(text), state)); err != nil {
		p.t.Fatal(err)
	}
}

// finds demands one mismatch with a damaged side, which a comparison leaves alone, and which a repair cures or not.
func (p *party) finds(side api.DamagedSide, curable bool) api.Mismatch {
	p.t.Helper()
	var v api.Verified
	for _, repair := range []bool{false, false, true} {
		var err error
		if v, err = p.verify(repair, nil); err != nil || len(v.Mismatches) != 1 {
			p.t.Fatalf("repair %v: %+v, %v", repair, v, err)
		}
		if m := v.Mismatches[0]; m.Damaged != side || m.Repaired != (repair && curable) || repair && m.Repaired != (m.Detail == "") {
			p.t.Fatalf("repair %v: %+v", repair, m)
		}
	}
	if curable {
		p.sound(nil)
	}
	return v.Mismatches[0]
}

func TestVerifyNamesAndRepairsTheDamagedSide(t *testing.T) {
	t.Parallel()
	for name, start := range map[string]func(testing.TB) (east, west *party){"two ways": newPair, "one way": newOneWayPair} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			east, west := start(t)
			withTwoBlocks(east, west)
			want := east.read("vms/prod/disk0")
			west.flip([]byte("first"))
			west.finds(api.DamagedReplica, true)
			east.flip([]byte("first"))
			west.finds(api.DamagedSource, true)
			east.flip([]byte("first"))
			west.flip([]byte("second"))
			if m := west.finds(api.DamagedBoth, true); m.Blocks != 2 {
				t.Errorf("%+v", m)
			}
			east.spoilFirstChecksum()
			west.finds(api.DamagedSource, true)
			if west.sameAs(east); !bytes.Equal(east.read("vms/prod/disk0"), want) {
				t.Error("the repairs have changed the image")
			}
			east.flip([]byte("first"))
			west.flip([]byte("first")) // the bytes are equal, and wrong
			west.finds(api.DamagedBoth, false)
		})
	}
}

// relayed returns two followers of the image of withTwoBlocks. West is north's source.
func relayed(t *testing.T) (west, north *party) {
	t.Helper()
	east, west := newPair(t)
	north = newParty(t, "north", northID)
	befriend(t, west, north, west.at.Server.URL(), north.at.Server.URL())
	withTwoBlocks(east, west)
	north.follow()
	north.sameAs(east)
	return west, north
}

// Both sides hold blocks that no checksum shows to be wrong.
func TestVerifyOfBlocksThatAreNotBad(t *testing.T) {
	t.Parallel()
	west, north := relayed(t)
	for _, c := range []struct {
		local, source store.BlockState
		side          api.DamagedSide
		left          string // at north after a repair
	}{
		{store.BlockGood, store.BlockGood, api.DamagedUnknown, "west"},
		{store.BlockUnproven, store.BlockUnproven, api.DamagedUnknown, "west"},
		{store.BlockUnproven, store.BlockGood, api.DamagedReplica, "west"},
		{store.BlockGood, store.BlockUnproven, api.DamagedSource, "north"},
	} {
		west.plant(0, "other", c.source)
		west.plant(0, "west", c.source)
		north.plant(0, "north", c.local)
		before := north.status().Scrub.Repaired()
		north.finds(c.side, c.left == "west")
		if after := north.status().Scrub.Repaired(); (after > before) != (c.left == "west") {
			t.Errorf("%+v: those that follow north see a repair at %v, and before at %v", c, after, before)
		}
		if !bytes.Equal(north.firstStored(), blockOf(c.left)) || !bytes.Equal(west.firstStored(), blockOf("west")) {
			t.Errorf("%+v: north has %.5s, and west %.5s", c, north.firstStored(), west.firstStored())
		}
	}
}

// A block that was stored without a checksum proves nothing. It repairs a block whose checksum recognises it.
func TestVerifyRepairsFromAnUnprovenBlock(t *testing.T) {
	t.Parallel()
	west, north := relayed(t)
	west.plant(0, "other", store.BlockUnproven)
	west.plant(0, "first", store.BlockUnproven)
	north.flip([]byte("first"))
	if north.finds(api.DamagedReplica, true); !bytes.Equal(north.firstStored(), blockOf("first")) {
		t.Errorf("north has %.5s", north.firstStored())
	}
}

// A caller that names no verification knows no states of blocks. It gets neither a bad block nor its digest.
func TestVerifyRequestsMeetABadBlock(t *testing.T) {
	t.Parallel()
	east, west := newOneWayPair(t)
	withTwoBlocks(east, west)
	object := api.VerifyObjectRequest{Site: west.at.Node.Site.UUID, Image: 1}
	list := map[string]any{"site": object.Site, "image": 0, "snapshot": 0, "from": 0, "run": "r", "views": []store.View{{Image: 1}}} // of 0.6.0
	if page, err := ask(east, api.Retyped[any, source.VerifyDigestsReply](source.VerifyObjects), any(list)); err != nil || len(page.Objects) != 1 {
		t.Errorf("%+v, %v", page, err)
	}
	delete(list, "run")
	east.flip([]byte("first"))
	for kind, request := range map[api.Declaration]any{source.VerifyObjects: list, source.VerifyObject: object} {
		if _, err := ask(east, api.Retyped[any, any](kind), request); fault.CodeOf(err) != fault.Usage {
			t.Errorf("%s: %v", kind, err)
		}
	}
	src, err := west.follower.followers.Get(west.id).Status.Source()
	if err != nil {
		t.Fatal(err)
	}
	parts, err := api.VerifyContent.Open(api.ToHost(src.Link.Bulk.Conn(), src.Directory),
		api.VerifyContentRequest{VerifyObjectRequest: object, Blocks: []uint64{1, 0, 0, 0}})
	if err != nil {
		t.Fatal(err)
	}
	defer parts.Close()
	if content, err := parts.Next(t.Context()); err == nil {
		t.Errorf("it sends %d bytes", len(content))
	}
}

// Whatever a peer claims about its bytes, they replace neither a good block of a primary, nor a bad one whose checksum
// they fail.
func TestSourceTakesNoOtherBytesFromAPeer(t *testing.T) {
	t.Parallel()
	east, west := newOneWayPair(t)
	withTwoBlocks(east, west)
	request := source.VerifyRepairRequest{Site: west.at.Node.Site.UUID, Offer: west.offerOf(0, blockOf("forged"), store.BlockGood)}
	for _, prepare := range []func(){func() {}, func() { east.flip([]byte("first")) }} {
		prepare()
		before := east.firstStored()
		if must(east, source.VerifyRepair, request); !bytes.Equal(east.firstStored(), before) {
			t.Fatalf("east has %.6s", east.firstStored())
		}
	}
	request.Offer.Data = request.Offer.Data[:7]
	if _, err := ask(east, source.VerifyRepair, request); err == nil {
		t.Error("an offer that contradicts itself is accepted")
	}
	stranger := source.VerifyRepairRequest{Site: "stranger", Offer: west.offerOf(0, blockOf("first"), store.BlockGood)}
	if _, err := ask(east, source.VerifyRepair, stranger); err == nil || bytes.Equal(east.firstStored(), blockOf("first")) {
		t.Errorf("from a site that is no peer: %v", err)
	}
}

// A checksum can be forged, so even bytes that pass it are not taken from a peer that the operator has not named.
func TestSourceTakesNoBlockFromAPeerThatOnlyReceives(t *testing.T) {
	t.Parallel()
	east, west := newReceivingPair(t, false)
	withTwoBlocks(east, west)
	east.flip([]byte("first"))
	request := source.VerifyRepairRequest{Site: west.at.Node.Site.UUID, Offer: west.offerOf(0, blockOf("first"), store.BlockGood)}
	_, err := ask(east, source.VerifyRepair, request)
	if err == nil || !strings.Contains(err.Error(), "mirror peer set vms west --accept-repairs") || bytes.Equal(east.firstStored(), blockOf("first")) {
		t.Errorf("east has %.6s: %v", east.firstStored(), err)
	}
}

// loseObjects replaces a follower's copy by one with the same metadata and position, and without objects.
func (p *party) loseObjects() {
	p.t.Helper()
	p.restartFollower()
	dir := p.at.Node.ReplicaDir(p.id)
	old, err := store.Open(vfs.OS(), dir)
	if err != nil {
		p.t.Fatal(err)
	}
	start, err := old.SyncStart()
	if err := errors.Join(err, old.Close(), store.Destroy(vfs.OS(), dir)); err != nil {
		p.t.Fatal(err)
	}
	empty, err := store.Create(vfs.OS(), dir, old.Identity())
	if err != nil {
		p.t.Fatal(err)
	}
	if err := errors.Join(empty.BeginSync(start), empty.EndSync(start.Mark.Position, start.Mark.Position), empty.Close()); err != nil {
		p.t.Fatal(err)
	}
	p.follow()
	p.replaying()
}

// An object that only one side has is found, whichever side that is. No repair allocates blocks.
func TestVerifyFindsAnObjectThatOneSideLacks(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	for _, lacking := range []string{"west", "north"} {
		t.Run(lacking, func(t *testing.T) {
			t.Parallel()
			west, north := relayed(t)
			map[string]*party{"west": west, "north": north}[lacking].loseObjects()
			v, err := north.verify(lacking == "north", nil)
			if err != nil || len(v.Mismatches) != 1 || v.Mismatches[0].Damaged != api.DamagedUnknown || v.Repaired != 0 {
				t.Errorf("%+v, %v", v, err)
			}
		})
	}
}
