package events

import (
	"bytes"
	"fmt"
	"reflect"

	"github.com/vmihailenco/msgpack/v5"
)

// Fact is an event of the control plane, which is not part of any journal: a pool was created, a directory was mapped,
// an acquire was acknowledged. The set of facts is closed; AllFacts lists it.
type Fact interface {
	// Kind names the fact on the wire, in snake case. A kind never changes its meaning.
	Kind() string
	// Subject returns the subject on which the fact is published.
	Subject() string
}

const factFields = 3

// AllFacts returns an empty fact of each kind.
func AllFacts() []Fact {
	return []Fact{
		&PoolCreated{}, &PoolConfigured{}, &PoolRemoved{}, &MirrorEnabled{}, &MirrorDisabled{}, &MirrorDefaultsSet{},
		&TokenCreated{}, &PeerAdded{}, &PeerRemoved{}, &SiteNumbered{}, &KeyInvited{}, &KeyRevoked{},
		&DirectoryCreated{}, &DirectoryTracked{}, &DirectoryRemoved{}, &DirectoryMapped{},
		&PromotionRequested{}, &DemotionRequested{}, &RoleChangeRefused{}, &DirectoryForgotten{}, &DirectoryRenamed{},
		&DirectoryConfigured{}, &ResyncRequested{}, &PromotionProposed{}, &PromotionWithdrawn{}, &RemovalRefused{},
		&DirectoryFenced{}, &PositionsFenced{}, &CopyMapped{}, &CopyUnmapped{}, &CopyFenced{},
		&ClusterConfigured{}, &CopyReported{}, &QuorumChanged{}, &NodeRetired{}, &DirectoryRescued{},
		&InstanceAdded{}, &InstanceRemoved{}, &Heartbeat{}, &LeaseRenewed{}, &LeaseEnded{},
		&AcquireRequested{}, &ReleaseRequested{}, &AcquireAcknowledged{}, &ReleaseAcknowledged{},
		&PlacementConfigured{}, &DirectoryMeasured{}, &JournalConfigured{},
		&TreeTracked{}, &TreeDropped{}, &PeerRemovalTold{}, &TreeScheduleSet{}, &TreeScheduleRemoved{},
		&SyncQueued{}, &FirstSyncsBounded{}, &CopyJobsRecorded{}, &PositionsSwept{},
		&PositionCommitted{}, &HeadAdvanced{}, &HeadHeard{}, &LifecycleNoted{},
		&SiteNumbered{Compacted: true}, &BarrierRaised{},
		&TurnDerived{}, &LetterDied{}, &LetterResent{}, &LetterDiscarded{},
		&StreamSnapshotBegun{}, &StreamSnapshotPart{}, &StreamSnapshotEnded{},
		&DirectoryRestated{}, &AssignmentsRestated{}, &PathExcluded{}, &FloorRaised{},
		&DrillRecorded{}, &DrillForgotten{},
	}
}

// factTypes maps each kind to its struct, so that the cost of decoding does not grow with the number of kinds.
var factTypes = func() map[string]reflect.Type {
	types := map[string]reflect.Type{}
	for _, f := range AllFacts() {
		types[f.Kind()] = reflect.TypeOf(f).Elem()
	}
	return types
}()

// newFact returns a pointer to a zero fact of a kind.
func newFact(kind string) (Fact, error) {
	if t, known := factTypes[kind]; known {
		f, _ := reflect.TypeAssert[Fact](reflect.New(t)) // every type in factTypes is a Fact
		return f, nil
	}
	return nil, fmt.Errorf("kind %.40q: %w", kind, ErrFormat)
}

// Marshal encodes a fact as [version, kind, map].
func Marshal(f Fact) ([]byte, error) {
	var buf bytes.Buffer
	enc := msgpack.NewEncoder(&buf)
	enc.SetCustomStructTag("json")
	enc.UseCompactInts(true)
	if err := enc.EncodeArrayLen(factFields); err != nil {
		return nil, err
	}
	if err := enc.EncodeMulti(FormatVersion, f.Kind(), f); err != nil {
		return nil, fmt.Errorf("encode %s: %w", f.Kind(), err)
	}
	return buf.Bytes(), nil
}

// Unmarshal decodes a fact and returns a pointer to its struct. It returns [ErrCorrupt] for malformed input, and
// [ErrFormat] for a newer format or an unknown kind.
func Unmarshal(msg []byte) (Fact, error) {
	if err := checkBounds(msg); err != nil {
		return nil, err
	}
	r := &reader{b: msg}
	n := r.array()
	version := r.uint()
	kind := r.string()
	switch {
	case r.err != nil:
		return nil, r.err
	case version != FormatVersion:
		return nil, fmt.Errorf("format %d: %w", version, ErrFormat)
	case n != factFields:
		return nil, corrupt("it has the wrong number of fields")
	}

	f, err := newFact(kind)
	if err != nil {
		return nil, err
	}
	typeByte := r.b[0] // checkBounds has found all three fields
	isMap := typeByte&0xf0 == mpFixMap || typeByte == mpMap16 || typeByte == mpMap32
	if !isMap {
		return nil, corrupt(kind + ": its fields are not a map")
	}
	dec := msgpack.NewDecoder(bytes.NewReader(r.b))
	dec.SetCustomStructTag("json")
	if err := dec.Decode(f); err != nil {
		return nil, corrupt(kind + ": " + err.Error())
	}
	return f, nil
}
