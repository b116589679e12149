//go:build long

package conditions_test

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"tidemark/e2e/harness"
)

// browser is a headless Chromium with one page. It is driven by the DevTools protocol: JSON messages on two pipes, each
// ended by a zero byte. Events are read while a command waits for its reply.
type browser struct {
	t        *testing.T
	to, from *os.File
	messages *bufio.Reader
	session  string
	lastID   int
	loaded   string   // the loader of the last document that has loaded
	troubles []string // what its console said of errors
}

// params are the parameters of a command.
type params map[string]any

// message is a reply, or else an event.
type message struct {
	ID            int
	Result, Error json.RawMessage
	Method        string
	Params        json.RawMessage
}

// startBrowser runs Chromium until the test ends; it skips the test where there is none, and
// fails it in CI.
func startBrowser(t *testing.T) *browser {
	t.Helper()
	harness.Need(t, "chromium")
	commands, to, errCommands := os.Pipe()
	from, replies, errReplies := os.Pipe()
	profile, errProfile := os.MkdirTemp("", "tidemark-browser-")
	cmd := exec.Command("chromium", "--headless", "--remote-debugging-pipe", "--user-data-dir="+profile, "--window-size=1280,900",
		"--no-sandbox", "--no-first-run", "--enable-automation", "--hide-scrollbars", "--force-color-profile=srgb", "--password-store=basic",
		"--disable-background-networking", "--disable-background-timer-throttling", "--disable-renderer-backgrounding",
		"--disable-breakpad", "--disable-dev-shm-usage", "--disable-extensions", "--disable-hang-monitor", "--disable-sync")
	cmd.ExtraFiles, cmd.SysProcAttr = []*os.File{commands, replies}, &syscall.SysProcAttr{Setpgid: true}
	if err := errors.Join(errCommands, errReplies, errProfile); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(cmd.Start(), commands.Close(), replies.Close()); err != nil {
		t.Fatalf("run Chromium: %v", err)
	}
	t.Cleanup(func() { // best effort
		_ = errors.Join(syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL), cmd.Wait(), to.Close(), from.Close(), os.RemoveAll(profile))
	})
	b := &browser{t: t, to: to, from: from, messages: bufio.NewReader(from)}
	page := call[struct{ TargetID string }](b, "Target.createTarget", params{"url": "about:blank"})
	b.session = call[struct{ SessionID string }](b, "Target.attachToTarget", params{"targetId": page.TargetID, "flatten": true}).SessionID
	for _, domain := range []string{"Log", "Runtime", "Page"} {
		b.command(domain+".enable", params{})
	}
	b.command("Page.setLifecycleEventsEnabled", params{"enabled": true})
	return b
}

// call sends a command, and returns its result.
func call[Result any](b *browser, method string, p params) (result Result) {
	b.t.Helper()
	b.lastID++
	request := params{"id": b.lastID, "method": method, "params": p}
	if b.session != "" {
		request["sessionId"] = b.session
	}
	text, _ := json.Marshal(request) // plain values
	if _, err := b.to.Write(append(text, 0)); err != nil {
		b.t.Fatalf("%s: %v", method, err)
	}
	reply := b.receive(method, func(m message) bool { return m.ID == b.lastID })
	if err := json.Unmarshal(reply.Result, &result); err != nil {
		b.t.Fatalf("%s: %s (%v)", method, reply.Error, err)
	}
	return result
}

func (b *browser) command(method string, p params) {
	b.t.Helper()
	call[struct{}](b, method, p)
}

// receive notes events, until a message is the last that is wanted.
func (b *browser) receive(what string, isLast func(message) bool) message {
	b.t.Helper()
	_ = b.from.SetReadDeadline(time.Now().Add(harness.WaitTimeout)) // a pipe supports it
	for {
		var m message
		text, err := b.messages.ReadBytes(0)
		if err == nil {
			err = json.Unmarshal(text[:len(text)-1], &m)
		}
		if err == nil {
			err = b.note(m)
		}
		if err != nil {
			b.t.Fatalf("%s: %v", what, err)
		}
		if isLast(m) {
			return m
		}
	}
}

func (b *browser) note(m message) (err error) {
	var e struct {
		Type, Name, LoaderID string
		Entry                struct{ Level string }
	}
	switch m.Method {
	case "Page.lifecycleEvent":
		if err = json.Unmarshal(m.Params, &e); e.Name == "load" {
			b.loaded = e.LoaderID
		}
	case "Runtime.exceptionThrown":
		b.troubles = append(b.troubles, string(m.Params))
	case "Runtime.consoleAPICalled", "Log.entryAdded":
		if err = json.Unmarshal(m.Params, &e); e.Type == "error" || e.Type == "warning" || e.Entry.Level == "error" {
			b.troubles = append(b.troubles, string(m.Params))
		}
	}
	return err
}

// open shows a page, and waits until it has loaded.
func (b *browser) open(url string) {
	b.t.Helper()
	began := call[struct{ LoaderID, ErrorText string }](b, "Page.navigate", params{"url": url})
	if began.ErrorText != "" {
		b.t.Fatalf("open %s: %s", url, began.ErrorText)
	}
	if b.loaded != began.LoaderID {
		b.receive("load "+url, func(message) bool { return b.loaded == began.LoaderID })
	}
}

// calm fails the test if the console has said anything of an error since the last call.
func (b *browser) calm(when string) {
	b.t.Helper()
	ask[bool](b, "true") // reads the events so far
	if len(b.troubles) > 0 {
		b.t.Errorf("%s: the console says %q", when, b.troubles)
	}
	b.troubles = nil
}

// forgive forgets what the console has said.
func (b *browser) forgive() {
	ask[bool](b, "true") // reads the events so far
	b.troubles = nil
}

// ask evaluates an expression in the page.
func ask[T any](b *browser, expression string) T {
	b.t.Helper()
	reply := call[struct {
		Result           struct{ Value *T }
		ExceptionDetails json.RawMessage
	}](b, "Runtime.evaluate", params{"expression": expression, "returnByValue": true})
	if reply.ExceptionDetails != nil || reply.Result.Value == nil {
		b.t.Fatalf("%s has no value: %s", expression, reply.ExceptionDetails)
	}
	return *reply.Result.Value
}

// text returns what is shown of an element; empty if it is not there.
func (b *browser) text(selector string) string {
	b.t.Helper()
	return ask[string](b, fmt.Sprintf(`document.querySelector(%q)?.innerText ?? ""`, selector))
}

// awaitText waits until an element shows a text.
func (b *browser) awaitText(selector, part string) {
	b.t.Helper()
	harness.Await(b.t, harness.WaitTimeout, fmt.Sprintf("%s shows %q", selector, part), func() error {
		shown := b.text(selector)
		return harness.Unless(strings.Contains(shown, part), "it shows %q", shown)
	})
}

// look sets the window's size and the colours that its user prefers.
func (b *browser) look(width int64, scheme string) {
	b.t.Helper()
	b.command("Emulation.setDeviceMetricsOverride", params{"width": width, "height": 900, "deviceScaleFactor": 1, "mobile": false})
	b.command("Emulation.setEmulatedMedia", params{"features": []params{{"name": "prefers-color-scheme", "value": scheme}}})
}

// picture returns the whole page as PNG.
func (b *browser) picture() []byte {
	b.t.Helper()
	return call[struct{ Data []byte }](b, "Page.captureScreenshot", params{"captureBeyondViewport": true}).Data
}

// shoot keeps a picture of the whole page in the folder that TIDEMARK_SCREENSHOTS names.
func (b *browser) shoot(name string) {
	b.t.Helper()
	folder := os.Getenv("TIDEMARK_SCREENSHOTS")
	if folder == "" {
		return
	}
	if err := os.WriteFile(filepath.Join(folder, name+".png"), b.picture(), 0o600); err != nil {
		b.t.Error(err)
	}
}
