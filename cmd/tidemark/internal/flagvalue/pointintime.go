package flagvalue

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"regexp"
	"strings"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/quantity"
	"tidemark/internal/proto/api"
)

// PointInTime is a flag for a point in a directory's history.
type PointInTime struct {
	api.PointInTime
	text string // as typed; empty: not given
}

// Set implements pflag.Value.
func (p *PointInTime) Set(text string) (err error) {
	p.text = text
	p.PointInTime, err = parsePointInTime(text, time.Now())
	return err
}

// String implements pflag.Value.
func (p *PointInTime) String() string { return p.text }

// Type implements pflag.Value.
func (p *PointInTime) Type() string { return "moment" }

// parsePointInTime parses a point in a directory's history: a journal position, a time, or else the name of a mark that
// a user has set. It also accepts these as JSON output shows them. A relative time counts back from the parameter now,
// which also provides the local time zone. The word "now" gives the zero value.
func parsePointInTime(text string, now time.Time) (api.PointInTime, error) {
	text = strings.TrimSpace(text)
	bare := strings.Trim(text, `"`)
	switch {
	case strings.EqualFold(bare, "now"):
		return api.PointInTime{}, nil
	case strings.HasPrefix(bare, "{"), regexp.MustCompile(`^\d+\.\d+$`).MatchString(bare):
		position, err := parsePosition(bare)
		return api.PointInTime{Position: position}, err
	case !looksLikeTime(bare):
		return api.PointInTime{Mark: text}, events.CheckName(text)
	}
	at, err := parsePastTime(bare, now)
	if err != nil {
		return api.PointInTime{}, err
	}
	instant := events.InstantOf(at)
	if instant <= 0 || !instant.Time().Equal(at) { // zero would mean the present
		return api.PointInTime{}, errors.New("the time is out of range")
	}
	return api.PointInTime{Time: instant}, nil
}

// parsePosition reads TAG.ENTRY, or {"tag": TAG, "entry": ENTRY}.
func parsePosition(text string) (events.Position, error) {
	var p events.Position
	var err error
	if strings.Contains(text, ".") {
		p, err = events.ParsePosition(text)
	} else {
		err = json.Unmarshal([]byte(text), &p)
	}
	if err != nil || p.Tag() == 0 {
		return 0, errors.New("there is no such position: write it like 4097.120")
	}
	return p, nil
}

// looksLikeTime reports whether a text is meant as a time, even if it is mistyped. Such a text must not be taken for
// the name of a mark.
func looksLikeTime(text string) bool {
	const (
		relative        = `-.*|.*\sago`
		clock           = `((today|yesterday)\s+)?\d+:\d.*`
		date            = `\d{4}-\d\d?-\d\d?([T\s]+\d+:.*)?`
		dateWithSlashes = `\d+/\d+/\d.*`
	)
	return regexp.MustCompile(`(?i)^(` + relative + `|` + clock + `|` + date + `|` + dateWithSlashes + `)$`).MatchString(text)
}

// parsePastTime parses an absolute or relative time in the past.
func parsePastTime(text string, now time.Time) (time.Time, error) {
	text = strings.ToLower(strings.Join(strings.Fields(text), " "))
	span := strings.TrimSuffix(strings.TrimPrefix(text, "-"), " ago")
	if span != text { // "-10m" or "10m ago"
		back, err := quantity.ParseDuration(span)
		if err == nil && back < 0 {
			err = errors.New("that is in the future")
		}
		return now.Add(-back), err
	}

	onDay := func(days int, clock string) (time.Time, error) {
		if err := checkLocalZone(); err != nil { // the date is local, even if the clock names a zone
			return time.Time{}, err
		}
		return parseLocal(now.AddDate(0, 0, days).Format(time.DateOnly)+" "+clock, now.Location())
	}
	day, clock, _ := strings.Cut(text, " ")
	colon := strings.Index(text, ":")
	onlyClock := colon >= 0 && colon <= len("14")
	switch {
	case day == "today":
		return onDay(0, clock)
	case day == "yesterday":
		return onDay(-1, clock)
	case !onlyClock:
		return parseLocal(text, now.Location())
	}

	// A time of day alone means its most recent occurrence.
	at, err := onDay(0, text)
	if at.After(now) {
		return onDay(-1, text)
	}
	return at, err
}

// parseLocal parses a date with an optional time and zone. Without a zone, the time is in the zone local. It accepts
// more spellings of the zone than parseTimestamp. It rejects a local time that occurred twice because the clocks were
// put back.
func parseLocal(text string, local *time.Location) (time.Time, error) {
	// Rewrite the zones " UTC" and " +0100" as RFC 3339 has them: "Z" and "+01:00".
	text = regexp.MustCompile(` ?(UTC|Z)$`).ReplaceAllString(strings.ToUpper(text), "Z")
	text = regexp.MustCompile(`(:[\d.,]+) ?([+-]\d\d):?(\d\d)$`).ReplaceAllString(text, "$1$2:$3")
	at, ok := parseTimestamp(text, local)
	if !ok {
		return at, errors.New("write a time like 14:03, 2026-12-18 14:03:20 or 10m ago")
	}
	if namesZone(text) {
		return at, nil
	}
	for _, other := range []time.Time{at.Add(-time.Hour), at.Add(time.Hour)} {
		if other.Format(time.DateTime) == at.Format(time.DateTime) {
			return at, fmt.Errorf("the clocks showed that twice: write %s or %s", at.Format(time.RFC3339Nano), other.Format(time.RFC3339Nano))
		}
	}
	return at, checkLocalZone()
}

// CheckMarkName rejects a name that --at would not parse as a mark.
func CheckMarkName(name string) error {
	if err := events.CheckName(name); err != nil {
		return fault.New(fault.Usage, "mark: %w", err)
	}
	if m, _ := parsePointInTime(name, time.Now()); m.Mark != name {
		return fault.New(fault.Usage, "mark %q: --at would read that as a time or a position; take a name like before-upgrade", name)
	}
	return nil
}

// checkLocalZone fails if the local time zone could not be loaded, in which case Go silently uses UTC.
func checkLocalZone() error {
	tz, set := os.LookupEnv("TZ")
	if set {
		return checkZone(tz, time.Local)
	}
	if _, err := os.Lstat("/etc/localtime"); err == nil && time.Local.String() == "UTC" {
		return errors.New("/etc/localtime names no time zone: set TZ to one like Europe/Berlin, or write date, time and offset")
	}
	return nil
}

// checkZone fails if Go has fallen back to UTC because it does not know the zone that tz, the value of TZ, names.
// loaded is the zone that Go has loaded.
func checkZone(tz string, loaded *time.Location) error {
	meansUTC := regexp.MustCompile(`(?i)^:?((UTC|GMT)([+-]?0+)?)?$`).MatchString(tz)
	if loaded.String() != "UTC" || meansUTC {
		return nil
	}
	return fmt.Errorf("TZ=%q is not a known time zone: name one like Europe/Berlin, or write date, time and offset", tz)
}

// namesZone reports whether a timestamp names its time zone, and so means the same instant everywhere. The text must be
// one that [parseTimestamp] accepts.
func namesZone(text string) bool {
	here, _ := parseTimestamp(text, time.UTC)
	elsewhere, _ := parseTimestamp(text, time.FixedZone("", 1))
	return here.Equal(elsewhere)
}
