package histories

import (
	"bytes"
	"crypto/ed25519"
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"

	"github.com/nats-io/nkeys"

	"tidemark/events"
)

// world keeps the facts as consistent as their publishers do: ids are new, a directory's facts come while it exists, and
// epochs rise. All else is random, from so few values that facts often concern the same thing.
type world struct {
	random      *rand.Rand
	count       uint64 // of the facts drawn; it makes ids and epochs
	directories []*directory
	open        []events.Fact // requests
	peers       []events.PeerAdded
}

type directory struct {
	id    events.DirectoryID
	name  events.DirectoryName
	owner string
}

// draw returns a history of a stream, with the beginning of a snapshot near its end and perhaps earlier ones.
func draw(random *rand.Rand, stream string) (facts []events.Fact) {
	w, kinds := &world{random: random}, kindsOf(stream)
	begun := &events.StreamSnapshotBegun{Stream: stream}
	for length := 1 + random.IntN(200); len(facts) < length; {
		w.count++
		value := reflect.New(pick(random, kinds...))
		w.fill(value.Elem(), "")
		if fact, _ := reflect.TypeAssert[events.Fact](value); w.adjust(fact) {
			facts = append(facts, fact)
		}
		if random.IntN(60) == 0 {
			facts = append(facts, begun)
		}
	}
	return slices.Insert(facts, max(len(facts)-random.IntN(10), 0), events.Fact(begun))
}

// kindsOf returns the types of a stream's facts, except those that only compaction publishes.
func kindsOf(stream string) (kinds []reflect.Type) {
	all := events.SiteStreams()
	subjects := all[slices.IndexFunc(all, func(s events.Stream) bool { return s.Name == stream })].Subjects
	for _, fact := range events.AllFacts() {
		switch fact.(type) {
		case *events.StreamSnapshotBegun, *events.StreamSnapshotPart, *events.StreamSnapshotEnded, *events.BarrierRaised,
			*events.DirectoryRestated, *events.AssignmentsRestated:
			continue
		}
		if slices.ContainsFunc(subjects, func(s string) bool { return strings.HasPrefix(fact.Subject(), strings.TrimSuffix(s, ">")) }) {
			kinds = append(kinds, reflect.TypeOf(fact).Elem())
		}
	}
	return kinds
}

func pick[T any](random *rand.Rand, values ...T) T { return values[random.IntN(len(values))] }

// texts returns the values of a string field.
func texts(field string) []string {
	switch field {
	case "Path":
		return []string{"/", "/a", "/a/b", "/a/b/c", "/d"}
	case "Role":
		return []string{string(events.Master), string(events.Slave), string(events.SoftMaster), "gateway"}
	case "Service":
		return []string{events.ServiceJournal, events.ServiceReplayer}
	case "Code":
		return []string{"", "", "", "fenced", "not_found", "busy"}
	case "Outcome":
		return []string{string(events.OutcomeAgreed), string(events.OutcomeNoQuorum)}
	case "Direction":
		return []string{string(events.ReceiveAndSend), string(events.ReceiveOnly), string(events.SendOnly)}
	case "Why":
		return []string{string(events.OwnerGone), string(events.OwnerFaulty)}
	case "By":
		return []string{string(events.BalanceCount), string(events.BalanceSize)}
	case "Reason":
		return []string{events.ReasonSilent, "left"}
	case "Key", "PairingKey":
		return []string{"", userKey(1), userKey(2)}
	case "Pool", "Node", "Peer", "Directory", "Name":
		return []string{"a", "b"}
	}
	return []string{"", "a", "b"}
}

// userKey returns a valid public key, so that an invitation counts.
func userKey(n byte) string {
	key, _ := nkeys.Encode(nkeys.PrefixByteUser, bytes.Repeat([]byte{n}, ed25519.PublicKeySize)) // the prefix is valid
	return string(key)
}

// fill sets a value, which is that of the named field, at random.
func (w *world) fill(v reflect.Value, field string) {
	switch {
	case v.Kind() == reflect.Struct:
		for i := range v.NumField() {
			w.fill(v.Field(i), v.Type().Field(i).Name)
		}
	case v.Kind() == reflect.String:
		v.SetString(pick(w.random, texts(field)...))
	case v.Kind() == reflect.Bool:
		v.SetBool(w.random.IntN(2) == 0)
	case field == "Epoch":
		v.SetUint(2 * w.count) // a take-over uses two
	case field == "Position":
		v.SetUint(w.random.Uint64())
	case v.CanInt():
		v.SetInt(w.random.Int64N(4))
	case v.CanUint():
		v.SetUint(w.random.Uint64N(4))
	case w.random.IntN(2) == 0: // nil
	case v.Kind() == reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		w.fill(v.Elem(), field)
	case v.Kind() == reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		w.fill(v.Index(0), field)
	case v.Kind() == reflect.Map:
		key, value := reflect.New(v.Type().Key()).Elem(), reflect.New(v.Type().Elem()).Elem()
		w.fill(key, field)
		w.fill(value, field)
		v.Set(reflect.MakeMap(v.Type()))
		v.SetMapIndex(key, value)
	}
}

// adjust makes a random fact one that could be published now, or returns false.
func (w *world) adjust(fact events.Fact) bool {
	switch f := fact.(type) {
	case *events.PeerAdded:
		if len(w.peers) > 0 && w.random.IntN(2) == 0 { // it has moved, or has other keys
			url, keys := f.URL, f.PairingKeys
			*f = w.peers[len(w.peers)-1]
			f.URL, f.PairingKeys = url, keys
		}
		w.peers = append(w.peers, *f)
	case *events.InstanceAdded:
		f.Node, f.Incarnation = pick(w.random, "a", "a", "a", "b"), fmt.Sprint(w.count/3)
	case *events.InstanceRemoved:
		f.Incarnation = fmt.Sprint(w.count/3 - w.random.Uint64N(2))
	case *events.AcquireRequested:
		f.Operation, w.open = fmt.Sprint(w.count), append(w.open, f)
	case *events.ReleaseRequested:
		f.Operation, w.open = fmt.Sprint(w.count), append(w.open, f)
	case *events.AcquireAcknowledged:
		if r, ok := takeRequest[*events.AcquireRequested](w); ok {
			f.Assignment = r.Assignment
		}
	case *events.ReleaseAcknowledged:
		if r, ok := takeRequest[*events.ReleaseRequested](w); ok {
			f.Assignment = r.Assignment
		}
	case *events.DirectoryCreated:
		return w.add(&f.Directory, events.DirectoryName{Pool: f.Pool, Path: f.Path})
	case *events.DirectoryTracked:
		return w.add(&f.Directory, events.DirectoryName{Pool: f.Pool, Path: f.Path})
	default:
		return w.adjustToDirectory(fact)
	}
	return true
}

// takeRequest returns a request to answer. Now and then it stays open, to be answered again.
func takeRequest[R events.Fact](w *world) (r R, ok bool) {
	if len(w.open) == 0 {
		return r, false
	}
	i := w.random.IntN(len(w.open))
	if r, ok = w.open[i].(R); ok && w.random.IntN(8) > 0 {
		w.open = slices.Delete(w.open, i, i+1)
	}
	return r, ok
}

// directoriesMax is how many directories exist at a time.
const directoriesMax = 3

func (w *world) add(id *events.DirectoryID, name events.DirectoryName) bool {
	if len(w.directories) == directoriesMax || slices.ContainsFunc(w.directories, func(d *directory) bool { return d.name == name }) {
		return false
	}
	*id = events.DirectoryID(fmt.Sprint(w.count))
	w.directories = append(w.directories, &directory{id: *id, name: name})
	return true
}

// adjustToDirectory lets a fact about a directory concern one that exists.
func (w *world) adjustToDirectory(fact events.Fact) bool {
	fields := reflect.ValueOf(fact).Elem()
	if !fields.FieldByName("Directory").IsValid() {
		return true
	}
	if len(w.directories) == 0 {
		return false
	}
	d := pick(w.random, w.directories...)
	fields.FieldByName("Directory").SetString(string(d.id))
	fields.FieldByName("Pool").SetString(d.name.Pool)
	switch f := fact.(type) {
	case *events.DirectoryMapped:
		d.owner = f.Node
	case *events.CopyMapped:
		return f.Node != d.owner
	case *events.DirectoryRenamed:
		f.Path = events.EndedPath(d.name.Path, d.id)
		d.name.Path = f.Path
	case *events.DirectoryForgotten:
		if w.random.IntN(2) == 0 {
			return false
		}
		w.directories = slices.DeleteFunc(w.directories, func(other *directory) bool { return other == d })
	}
	return true
}
