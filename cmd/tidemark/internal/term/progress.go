package term

import (
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/mattn/go-runewidth"

	"tidemark/internal/base/quantity"
)

const (
	barWidth    = 30
	barInterval = 100 * time.Millisecond
	lineStep    = 25       // percent between lines where there is no terminal
	countStep   = 64 << 20 // the first amount that Count prints there
)

// Progress shows the progress of long work: as a bar on a terminal, and as lines elsewhere.
type Progress struct {
	w       io.Writer
	bar     bool
	unit    func(uint64) string // formats amounts
	stage   string
	drawn   time.Time // last redraw of the bar
	printed int       // percent of the last line
	counted uint64    // amount of the last line of Count
	open    bool      // the bar's line has no newline yet
}

// Progress returns a display for the progress of one piece of work.
func (c *Console) Progress() *Progress {
	if c.NoProgress {
		return &Progress{w: io.Discard, unit: quantity.Size}
	}
	return &Progress{w: c.Messages, unit: quantity.Size, bar: onTerminal(c.Messages)}
}

// Begin starts a stage of the work.
func (p *Progress) Begin(stage string) {
	p.End()
	p.stage = stage
	p.printed = 0
	p.counted = 0
	p.drawn = time.Time{}
	if p.bar {
		p.draw(stage)
		return
	}
	p.print(stage + "\n")
}

// Update reports how much of the stage is done.
func (p *Progress) Update(done, total uint64) {
	done = min(done, total)
	percent := 100
	if total > 0 {
		percent = int(done * 100 / total)
	}
	switch {
	case p.bar && (time.Since(p.drawn) >= barInterval || done == total):
		p.drawn = time.Now()
		p.draw(barLine(p.stage, percent, p.unit(total), terminalWidth(p.w)))
	case !p.bar && percent >= p.printed+lineStep:
		p.printed = percent - percent%lineStep
		p.print(fmt.Sprintf("%s: %d%% of %s\n", p.stage, p.printed, p.unit(total)))
	}
}

// Count reports how much is done of a stage whose total is unknown. Without a terminal it prints a line whenever the
// amount has doubled.
func (p *Progress) Count(done uint64) {
	switch {
	case p.bar && time.Since(p.drawn) >= barInterval:
		p.drawn = time.Now()
		amount := ": " + p.unit(done)
		stage := p.stage
		if width := terminalWidth(p.w); width > 0 {
			stage = runewidth.Truncate(stage, width-1-len(amount), "…")
		}
		p.draw(stage + amount)
	case !p.bar && done >= max(countStep, 2*p.counted):
		p.counted = done
		p.print(fmt.Sprintf("%s: %s\n", p.stage, p.unit(done)))
	}
}

// barLine formats a progress line. It shortens the bar, then the stage, to fit width, because a line that wraps cannot
// be redrawn. A width of 0 means unknown.
func barLine(stage string, percent int, total string, width int) string {
	amount := fmt.Sprintf(" %3d%% of %s", percent, total)
	cells := barWidth
	if width > 0 {
		available := width - 1 - len(amount)
		cells = min(cells, available-runewidth.StringWidth(stage+" []"))
		if cells < 1 {
			return runewidth.Truncate(stage, available, "…") + amount
		}
	}
	filled := percent * cells / 100
	return stage + " [" + strings.Repeat("#", filled) + strings.Repeat(".", cells-filled) + "]" + amount
}

// draw replaces the terminal's line.
func (p *Progress) draw(text string) {
	p.print("\r\x1b[K" + text)
	p.open = true
}

// End finishes the bar's line, so that it stays visible.
func (p *Progress) End() {
	if p.open {
		p.print("\n")
		p.open = false
	}
}

func (p *Progress) print(s string) { _, _ = io.WriteString(p.w, s) } // best effort

// Stage returns the current stage, or "" before the first.
func (p *Progress) Stage() string { return p.stage }

// SetUnit sets how amounts are formatted. The default is bytes.
func (p *Progress) SetUnit(unit func(uint64) string) { p.unit = unit }
