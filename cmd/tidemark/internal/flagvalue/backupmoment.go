package flagvalue

import (
	"errors"
	"strings"
	"time"

	"tidemark/events"
)

// ParseBackupMoment parses the time that selects a backup. It accepts the forms of a time that [PointInTime] accepts,
// but no mark or position. It returns zero for "latest" and "now".
func ParseBackupMoment(text string) (events.Instant, error) {
	if strings.EqualFold(strings.TrimSpace(text), "latest") {
		return 0, nil
	}
	at, err := parsePointInTime(text, time.Now())
	if at.Mark != "" || at.Position != 0 || strings.TrimSpace(text) == "" {
		return 0, errors.New("write latest, or a time such as 2026-03-01T02:00:00Z")
	}
	return at.Time, err
}
