package journaltext

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strconv"

	"tidemark/events"
	"tidemark/internal/base/textfile"
)

// LineBytesMax bounds a line of an export: an entry of full size in base64, or a
// snapshot of as many images as there can be, with their names.
const LineBytesMax = 4 << 20

// Title begins the first line of every export.
const Title = "# tidemark journal of "

// ErrLine is returned for a malformed line of an export.
var ErrLine = errors.New("not a line of an export")

// Line is an entry as an export holds it.
type Line struct {
	Position events.Position
	Time     events.Instant // of the message that held it, zero if not known
	Entry    events.Entry   // without Before, the versions that it expects
	Named
}

// object returns the line's document.
func (l Line) object() object {
	o := headOf(l.Position, l.Entry)
	if l.Time != 0 {
		o.add("time", l.Time)
	}
	if l.Image != "" {
		o.add("image_name", l.Image)
	}
	if l.Snapshot != "" {
		o.add("snapshot_name", l.Snapshot)
	}
	if len(l.Images) > 0 {
		o.add("image_names", l.Images)
	}
	if len(l.Snapshots) > 0 {
		o.add("snapshot_names", l.Snapshots)
	}
	o.addEvent(l.Entry.Event, whole)
	return o
}

// UnmarshalJSON parses and validates the document of a line. It rejects unknown members.
func (l *Line) UnmarshalJSON(text []byte) error {
	var f fields
	if err := json.Unmarshal(text, &f); err != nil {
		return fmt.Errorf("%w: %w", ErrEvent, err)
	}
	*l = Line{}
	var p part
	err := errors.Join(
		f.take("position", &l.Position),
		f.takeOptional("time", &l.Time),
		f.takeOptional("version", &l.Entry.Version),
		f.takeOptional("part", &p),
		f.takeOptional("image_name", &l.Image),
		f.takeOptional("snapshot_name", &l.Snapshot),
		f.takeOptional("image_names", &l.Images),
		f.takeOptional("snapshot_names", &l.Snapshots),
		f.takeClient(&l.Entry),
	)
	if err != nil {
		return err
	}
	l.Entry.Part = events.Part(p)
	if l.Entry.Event, err = f.takeEvent(kinds()); err != nil {
		return err
	}
	if err := f.checkEmpty(); err != nil {
		return err
	}
	return l.check()
}

// check refuses a parsed line whose entry could not be in a journal: one with an invalid part number, an empty or
// overflowing range, a value that the binary encoding rejects, or data of an invalid length.
func (l *Line) check() error {
	p := l.Entry.Part
	validPart := p.Count >= 2 && p.Count <= events.PartsMax && p.Index < p.Count
	if p != (events.Part{}) && !validPart {
		return fmt.Errorf("%w: part %d of %d", ErrEvent, p.Index, p.Count)
	}
	_, offset, length, hasRange := events.Range(l.Entry.Event)
	overflows := offset+length < offset
	if hasRange && (length == 0 || overflows) {
		return fmt.Errorf("%w: a range of %d bytes from %d", ErrEvent, length, offset)
	}
	if _, err := events.DecodeEntry(events.EncodeEntry(l.Entry)); err != nil {
		return fmt.Errorf("%w: %w", ErrEvent, err)
	}
	switch e := l.Entry.Event.(type) {
	case events.Written:
		return checkLength("data", len(e.Data), events.PayloadMax)
	case events.PatternWritten:
		return checkLength("pattern", len(e.Pattern), events.PayloadMax)
	case events.CompareWritten:
		return checkLength("data", len(e.Data), events.ComparedMax)
	}
	return nil
}

func checkLength(what string, n, most int) error {
	if n < 1 || n > most {
		return fmt.Errorf("%w: %q has %d bytes, of 1 to %d", ErrEvent, what, n, most)
	}
	return nil
}

// Append appends the line to b in the form of an export file: the length of the JSON document, a space, the document,
// and a newline.
func (l Line) Append(b []byte) ([]byte, error) {
	text, err := l.object().MarshalJSON()
	if err != nil {
		return b, fmt.Errorf("entry %s as JSON: %w", l.Position, err)
	}
	b = strconv.AppendInt(b, int64(len(text)), 10)
	b = append(b, ' ')
	b = append(b, text...)
	return append(b, '\n'), nil
}

// ParseLine reads a line without its newline.
func ParseLine(text []byte) (Line, error) {
	digits, rest, found := bytes.Cut(text, []byte(" "))
	n, err := strconv.ParseUint(string(digits[:min(len(digits), 20)]), 10, 63)
	switch {
	case !found || err != nil:
		return Line{}, fmt.Errorf("%w: it does not begin with a length and a space", ErrLine)
	case n != uint64(len(rest)):
		return Line{}, fmt.Errorf("%w: it holds %d bytes where it says %d", ErrLine, len(rest), n)
	}
	var l Line
	if err := l.UnmarshalJSON(rest); err != nil {
		return Line{}, fmt.Errorf("%w: %w", ErrLine, err)
	}
	return l, nil
}

// Reader reads the lines of an export, in any encoding in which an editor or a shell may have saved it.
type Reader struct {
	r         *bufio.Reader
	line      int
	long      bool // the last line was too long, and its rest must be skipped
	sawExport bool // the title or an entry has been read
}

// NewReader returns a reader of r.
func NewReader(r io.Reader) *Reader {
	return &Reader{r: bufio.NewReaderSize(textfile.NewReader(r), 64<<10)}
}

// Line returns the number of the line that was read last, from 1.
func (r *Reader) Line() int { return r.line }

// Empty reports whether neither an entry nor the [Title] has been read. Even the export of an empty journal has the
// title.
func (r *Reader) Empty() bool { return !r.sawExport }

// Next returns the next entry, or [io.EOF] at the end. After an [ErrLine], the reader continues with the following
// line.
func (r *Reader) Next() (Line, error) {
	for {
		text, err := r.readLine()
		if err != nil {
			return Line{}, err
		}
		text = bytes.TrimSpace(text)
		switch {
		case len(text) == 0:
		case text[0] == '#':
			r.sawExport = r.sawExport || bytes.HasPrefix(text, []byte(Title))
		default:
			r.sawExport = true
			if err := textfile.Check(text); err != nil {
				return Line{}, fmt.Errorf("%w: %w", ErrLine, err)
			}
			return ParseLine(text)
		}
	}
}

// readLine returns a line without its newline. It rejects an overlong line as soon as it exceeds the limit, without reading
// the rest.
func (r *Reader) readLine() ([]byte, error) {
	if err := r.skipLongLine(); err != nil {
		return nil, err
	}
	r.line++
	var text []byte
	for {
		piece, err := r.r.ReadSlice('\n')
		if len(text)+len(piece) > LineBytesMax {
			r.long = err != nil // the newline is still to come
			return nil, fmt.Errorf("%w: it has more than %d bytes", ErrLine, LineBytesMax)
		}
		text = append(text, piece...)
		switch {
		case errors.Is(err, bufio.ErrBufferFull):
			continue
		case errors.Is(err, io.EOF) && len(text) > 0: // the last line has no newline
		case err != nil:
			return nil, err
		}
		return bytes.TrimSuffix(text, []byte("\n")), nil
	}
}

// skipLongLine discards the rest of an overlong line.
func (r *Reader) skipLongLine() error {
	for r.long {
		_, err := r.r.ReadSlice('\n')
		r.long = errors.Is(err, bufio.ErrBufferFull)
		if err != nil && !r.long {
			return err
		}
	}
	return nil
}
