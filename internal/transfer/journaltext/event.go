package journaltext

import (
	"bytes"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"strings"
	"unicode"

	"tidemark/events"
)

// ErrEvent is returned for a JSON object that is not an event.
var ErrEvent = errors.New("not an event")

// firstBytes is how many bytes of written data the brief form shows.
const firstBytes = 16

// kinds returns a zero event of each kind. In the text form, an event's kind and keys are the names of its Go type and
// fields in snake case. Exports depend on them, so those names must never change.
func kinds() []events.Event {
	return append(intents(), events.Written{}, events.Discarded{}, events.Zeroed{}, events.PatternWritten{}, events.CompareWritten{},
		events.Flushed{}, events.OperationStarted{}, events.OperationFinished{})
}

// intents returns a zero event of each kind that an operation can carry.
func intents() []events.Event {
	return []events.Event{
		events.ImageCreated{},
		events.ImageResized{},
		events.ImageFilled{},
		events.ImageRemoved{},
		events.ImageCloned{},
		events.ImageRenamed{},
		events.ImageLinked{},
		events.ImageUnlinked{},
		events.ImageFlattened{},
		events.FeatureChanged{},
		events.MetadataSet{},
		events.MetadataRemoved{},
		events.SnapshotsCreated{},
		events.SnapshotRemoved{},
		events.SnapshotRenamed{},
		events.SnapshotProtected{},
		events.SnapshotUnprotected{},
		events.SnapshotRolledBack{},
		events.SnapshotLimitChanged{},
		events.JobCreated{},
		events.JobChanged{},
		events.JobBecameReady{},
		events.JobDecided{},
		events.JobConcluded{},
		events.HistoryConfigured{},
		events.RestorePointSet{},
		events.RestorePointsDropped{},
		events.ImageRestored{},
		events.ScheduleSet{},
		events.ScheduleRemoved{},
		events.ScheduleRan{},
		events.SnapshotsFrozen{},
	}
}

// Kind returns an event's kind as text shows it.
func Kind(e events.Event) string { return snake(reflect.TypeOf(e).Name()) }

// snake turns ImageCreated into image_created.
func snake(name string) string {
	var b strings.Builder
	for i, r := range name {
		if unicode.IsUpper(r) && i > 0 {
			b.WriteByte('_')
		}
		b.WriteRune(unicode.ToLower(r))
	}
	return b.String()
}

// detail selects how much of an event's data is shown.
type detail bool

const (
	brief detail = false // the length and the first bytes, in hexadecimal digits
	whole detail = true  // all, in base64
)

// addEvent adds the kind of a journal event to the JSON object, and then each of the event's fields under its name in
// snake case. how says whether data are shown in full, or only by their first bytes.
func (o *object) addEvent(e events.Event, how detail) {
	o.add("kind", Kind(e))
	for declared, value := range reflect.ValueOf(e).Fields() {
		name := snake(declared.Name)
		switch field := value.Interface().(type) {
		case []byte:
			if name == "data" {
				o.add("length", len(field))
			}
			if how == whole {
				o.add(name, field)
			} else {
				o.add(name+"_first", hex.EncodeToString(field[:min(len(field), firstBytes)]))
			}
		case events.Event:
			var inner object
			inner.addEvent(field, how)
			o.add(name, inner)
		default:
			if value.Kind() == reflect.Slice && value.IsNil() {
				// Write a nil list as [], because the parser takes null for a missing member.
				field = []any{}
			}
			o.add(name, field)
		}
	}
}

// fields are the members of a JSON object that have not been read yet. Reading a member removes it.
type fields map[string]json.RawMessage

// take decodes and removes a required member.
func (f fields) take(name string, into any) error {
	raw, ok := f[name]
	delete(f, name)
	if !ok || bytes.Equal(raw, []byte("null")) {
		return fmt.Errorf("%w: %q is missing", ErrEvent, name)
	}
	if err := json.Unmarshal(raw, into); err != nil {
		return fmt.Errorf("%w: %q: %w", ErrEvent, name, err)
	}
	return nil
}

// takeOptional is like take for a member that may be missing.
func (f fields) takeOptional(name string, into any) error {
	if _, ok := f[name]; !ok {
		return nil
	}
	return f.take(name, into)
}

// checkEmpty fails if the JSON object has a member that no call has read, because the content of that member would be
// lost silently.
func (f fields) checkEmpty() error {
	for name := range f {
		return fmt.Errorf("%w: %.40q is not known here", ErrEvent, name)
	}
	return nil
}

// takeEvent reads the kind and the fields of an event. The kind must be among allowed.
func (f fields) takeEvent(allowed []events.Event) (events.Event, error) {
	var kind string
	if err := f.take("kind", &kind); err != nil {
		return nil, err
	}
	for _, zero := range allowed {
		if Kind(zero) == kind {
			return f.takeFields(reflect.New(reflect.TypeOf(zero)).Elem())
		}
	}
	return nil, fmt.Errorf("%w: kind %.40q cannot be here", ErrEvent, kind)
}

// takeFields fills v, a settable struct of an event's type, from the JSON object, and returns the event. Each field is
// read from the member that has the field's name in snake case, and that member is removed from f.
func (f fields) takeFields(v reflect.Value) (events.Event, error) {
	for declared, field := range v.Fields() {
		name := snake(declared.Name)
		if field.Kind() == reflect.Interface { // the intent of an operation
			inner, err := f.takeIntent(name)
			if err != nil {
				return nil, err
			}
			field.Set(reflect.ValueOf(inner))
			continue
		}
		_, isTime := field.Interface().(events.Instant)
		if isTime && string(f[name]) == "null" { // zero, as from a clock that was never set
			delete(f, name)
			continue
		}
		if err := f.take(name, field.Addr().Interface()); err != nil {
			return nil, err
		}
		if data, ok := field.Interface().([]byte); ok && name == "data" {
			length := len(data)
			if err := f.takeOptional("length", &length); err != nil {
				return nil, err
			}
			if length != len(data) {
				return nil, fmt.Errorf("%w: %d bytes of data, but its length is %d", ErrEvent, len(data), length)
			}
		}
	}
	return v.Interface().(events.Event), nil //nolint:errcheck // v was made from one
}

// takeIntent reads the event of an operation.
func (f fields) takeIntent(name string) (events.Event, error) {
	var inner fields
	if err := f.take(name, &inner); err != nil {
		return nil, err
	}
	e, err := inner.takeEvent(intents())
	if err != nil {
		return nil, err
	}
	return e, inner.checkEmpty()
}

// object is a JSON object whose members keep their order, so that a reader finds each field at the same place in every
// line.
type object []member

type member struct {
	key   string
	value any
}

func (o *object) add(key string, value any) { *o = append(*o, member{key, value}) }

// MarshalJSON implements [json.Marshaler].
func (o object) MarshalJSON() ([]byte, error) {
	var b bytes.Buffer
	b.WriteByte('{')
	for i, m := range o {
		if i > 0 {
			b.WriteByte(',')
		}
		key, err := json.Marshal(m.key)
		if err != nil {
			return nil, err
		}
		value, err := json.Marshal(m.value)
		if err != nil {
			return nil, err
		}
		b.Write(key)
		b.WriteByte(':')
		b.Write(value)
	}
	b.WriteByte('}')
	return b.Bytes(), nil
}

// Shown is an entry as `decode` and `events` show it.
type Shown struct {
	Position events.Position
	Entry    events.Entry
}

type part struct {
	Index uint32 `json:"index"`
	Count uint32 `json:"count"`
}

// MarshalJSON implements [json.Marshaler]. It shows only the length and the first bytes of data.
func (s Shown) MarshalJSON() ([]byte, error) {
	o := headOf(s.Position, s.Entry)
	before := s.Entry.Before
	if before == nil {
		before = []events.Position{}
	}
	o.add("before", before)
	o.addEvent(s.Entry.Event, brief)
	return json.Marshal(o)
}

// headOf returns a JSON object with those members of an entry's text form that precede its event: the position, the
// version, the part of a run, and the client's request and notice. Members with a zero value are left out.
func headOf(p events.Position, e events.Entry) object {
	var o object
	if p != 0 { // a request in a front log has none
		o.add("position", p)
	}
	if e.Version != 0 {
		o.add("version", e.Version)
	}
	if e.Part != (events.Part{}) {
		o.add("part", part(e.Part))
	}
	o.addClient(e)
	return o
}

// request is an [events.Request] that omits a zero client, as in a client's own front log.
type request struct {
	Client   events.ClientID `json:"client,omitzero"`
	Number   uint64          `json:"number"`
	Answered uint64          `json:"answered"`
	Refused  bool            `json:"refused,omitempty"`
}

// notice is an [events.Notice] with its mode as a word.
type notice struct {
	events.Notice
	Mode string `json:"mode,omitempty"`
}

// addClient adds to the JSON object what an entry says about a client, if anything: the client's request that has
// caused the entry, and the notice, which records a change such as the client's hold on an image.
func (o *object) addClient(e events.Entry) {
	if e.Request != (events.Request{}) {
		o.add("request", request(e.Request))
	}
	if e.Notice != nil {
		n := notice{Notice: *e.Notice}
		if n.What == events.ImageHeld || e.Notice.Mode != events.Unheld {
			n.Mode = e.Notice.Mode.String()
		}
		o.add("notice", n)
	}
}

// takeClient reads the optional members "request" and "notice", which describe the client of an entry, into e. It is
// the inverse of [object.addClient].
func (f fields) takeClient(e *events.Entry) error {
	var n *notice
	if err := f.takeOptional("request", &e.Request); err != nil {
		return err
	}
	if err := f.takeOptional("notice", &n); err != nil || n == nil {
		return err
	}
	e.Notice = &n.Notice
	if n.Mode == "" {
		return nil
	}

	// Find the mode that has this name, by trying each up to the last one.
	for e.Notice.Mode.String() != n.Mode {
		if e.Notice.Mode == events.Caching {
			return fmt.Errorf("%w: mode %.40q is not known", ErrEvent, n.Mode)
		}
		e.Notice.Mode++
	}
	return nil
}
