package device

import (
	"cmp"
	"context"
	"log/slog"
	"time"
)

// logLine is a warning of a [Host] on its way to a [Remote].
type logLine struct {
	Message    string      `json:"message"`
	Attributes [][2]string `json:"attributes,omitempty"` // keys and values
}

// recordWarnings returns a logger for one goroutine that also appends its warnings to lines. log may be nil.
func recordWarnings(log *slog.Logger, lines *[]logLine) *slog.Logger {
	log = cmp.Or(log, slog.New(slog.DiscardHandler))
	return slog.New(slog.NewMultiHandler(log.Handler(), recorder{lines}))
}

// recorder is a [slog.Handler] that keeps warnings, with only their own attributes.
type recorder struct{ lines *[]logLine }

func (recorder) Enabled(_ context.Context, level slog.Level) bool { return level >= slog.LevelWarn }
func (r recorder) WithAttrs([]slog.Attr) slog.Handler             { return r }
func (r recorder) WithGroup(string) slog.Handler                  { return r }

func (r recorder) Handle(_ context.Context, logged slog.Record) error {
	line := logLine{Message: logged.Message}
	for a := range logged.Attrs {
		line.Attributes = append(line.Attributes, [2]string{a.Key, a.Value.String()})
	}
	*r.lines = append(*r.lines, line)
	return nil
}

// repeatWarnings logs the warnings of another process. log may be nil.
func repeatWarnings(ctx context.Context, log *slog.Logger, lines []logLine) {
	if log == nil || !log.Enabled(ctx, slog.LevelWarn) {
		return
	}
	for _, line := range lines {
		logged := slog.NewRecord(time.Now(), slog.LevelWarn, line.Message, 0)
		for _, a := range line.Attributes {
			logged.AddAttrs(slog.String(a[0], a[1]))
		}
		_ = log.Handler().Handle(ctx, logged) // there is nowhere else to report it
	}
}
