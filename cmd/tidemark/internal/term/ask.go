package term

import (
	"context"
	"fmt"
	"strings"

	"tidemark/internal/base/prose"
)

// answerMax is the longest line that a terminal delivers. Reading it whole leaves no rest for the shell.
const answerMax = 4096

// reasonsShown bounds the reasons for a question, so that they fit one screen.
const reasonsShown = 10

// Interactive reports whether a person runs the command: its input and its results are both on a terminal.
func (c *Console) Interactive() bool { return onTerminal(c.In) && onTerminal(c.Out) }

// Ask prints the reasons, and asks a yes-or-no question. Only y and yes agree. The end of the input or of
// ctx means no, and so does an input that is not a terminal.
func (c *Console) Ask(ctx context.Context, question string, reasons ...prose.Text) bool {
	if !onTerminal(c.In) {
		return false
	}
	screen := c.Messages
	if !onTerminal(screen) && onTerminal(c.Out) { // a question in a log file would look like a hang
		screen = c.Out
	}
	if more := len(reasons) - reasonsShown; more > 0 {
		reasons = append(reasons[:reasonsShown:reasonsShown], prose.Sprintf("and %d more", more))
	}
	for _, reason := range reasons {
		_, _ = fmt.Fprintln(screen, wrapMessage(c.Render(reason), terminalWidth(screen))) // messages are best effort
	}
	_, _ = fmt.Fprintf(screen, "%s ", wrapMessage(question+" [y/N]", terminalWidth(screen)))

	typed := make(chan string, 1)
	go func() { // a read of a terminal cannot be interrupted; it ends with the process
		line := make([]byte, answerMax)
		n, _ := c.In.Read(line) // a failure reads no line
		typed <- string(line[:n])
	}()
	var answer string
	select {
	case answer = <-typed:
	case <-ctx.Done():
	}
	if !strings.HasSuffix(answer, "\n") { // the input or ctx has ended
		_, _ = fmt.Fprintln(screen)
		return false
	}
	answer = strings.ToLower(strings.TrimSpace(answer))
	return answer == "y" || answer == "yes"
}
