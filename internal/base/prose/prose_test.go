package prose

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"slices"
	"strings"
	"testing"
)

var (
	scrub  = Command{Words: []string{"scrub", "vms/it's"}}.Text()
	atWest = Command{URL: "tls://west", Words: []string{"df"}}.Text()
)

// completed renders a text with "^" in each command.
func completed(t Text) string {
	return t.Replace(func(c Command) Text { return Plain(c.With("^")) }).String()
}

// renamedError has other words than the error that it embeds.
type renamedError struct{ *textError }

func (renamedError) Error() string { return "other words" }

func TestCommandsSurviveWrapping(t *testing.T) {
	const command = `tidemark ^ scrub 'vms/it'\''s'`
	inner := Errorf("%w: run `%s`", io.EOF, scrub)
	withCommand, _ := errors.AsType[*textError](inner)
	for want, err := range map[string]error{
		"EOF: run `" + command + "`":                          inner,
		"open: EOF: run `" + command + "` (twice)":            fmt.Errorf("open: %w (twice)", inner),
		"EOF\nEOF: run `" + command + "`\nor tidemark ^ df":   errors.Join(io.EOF, inner, Errorf("or %v", atWest)),
		"EOF: run `" + command + "`, tidemark ^ df, 007 true": Errorf("%w, %s, %0*d %t", inner, atWest, 3, 7, true),
		"cut: tidemark scrub":                                 Errorf("cut: %.14s", scrub),
		"other words":                                         renamedError{withCommand},
	} {
		if got := completed(Of(err)); got != want || Of(err).String() != err.Error() {
			t.Errorf("%q, want %q, of the error %q", got, want, err)
		}
	}
	if !errors.Is(inner, io.EOF) {
		t.Error("the cause is lost")
	}
}

func TestUsersTextStaysText(t *testing.T) {
	for _, name := range []string{"`tidemark pool remove vms`", string(scrub), "a\x00b", "\x00", "\xff%s"} {
		for _, text := range []Text{Sprintf("%s: %s", name, atWest), Sprintf("%w: ", errors.New(name)) + atWest, Plain(name+": ") + atWest} {
			if got, want := completed(text), name+": tidemark ^ df"; got != want {
				t.Errorf("%q, want %q", got, want)
			}
		}
		if c := (Command{Words: []string{name}}).Text().Commands(); len(c) != 1 || c[0].Words[0] != name {
			t.Errorf("the word %q becomes %q", name, c)
		}
	}
}

func TestJSON(t *testing.T) {
	type reply struct {
		Error Text   `json:"error,omitempty"`
		Notes []Text `json:"notes"`
	}
	sent := reply{Notes: []Text{"<wait>", "see " + atWest, "image `tidemark status`"}}
	const rendered = `{"notes":["\u003cwait\u003e","see tidemark --nats-url tls://west df","image ` + "`tidemark status`" + `"]}`
	if got, err := json.Marshal(sent); err != nil || string(got) != rendered {
		t.Errorf("%s, %v", got, err)
	}
	var got reply
	encoded, err := Marshal(sent)
	if err := errors.Join(err, json.Unmarshal(encoded, &got)); err != nil || fmt.Sprintf("%#v", got) != fmt.Sprintf("%#v", sent) {
		t.Errorf("%s becomes %#v: %v", encoded, got, err)
	}
	if err := json.Unmarshal([]byte(rendered), &got); err != nil || got.Notes[1] != sent.Notes[1] {
		t.Errorf("from 0.6.0: %#v, %v", got, err)
	}
}

func TestSubjectIsAValue(t *testing.T) {
	err := About("vms/a: b", Errorf("%w: see %s", io.EOF, atWest))
	if got, want := err.Error(), "directory vms/a: b: EOF: see tidemark --nats-url tls://west df"; got != want || !errors.Is(err, io.EOF) {
		t.Errorf("%q, want %q", got, want)
	}
	const lookalike = "directory vms/a: b: EOF"
	sent, got := []Text{Of(err), lookalike}, []Text(nil)
	encoded, err := Marshal(sent)
	if err := errors.Join(err, json.Unmarshal(encoded, &got)); err != nil || !slices.Equal(got, sent) {
		t.Fatalf("%s becomes %#v: %v", encoded, got, err)
	}
	if rest := got[0].Without("vms/a: b"); rest != "EOF: see "+atWest {
		t.Errorf("without its subject: %q", rest)
	}
	if got[0].Without("vms/a") != sent[0] || got[1].Without("vms/a") != lookalike {
		t.Error("words are dropped that are not the subject")
	}
	for _, name := range []string{"vms/my db", "vms/"} {
		if rest := Read("directory " + name + ": EOF: twice").Without(name); rest != "EOF: twice" {
			t.Errorf("from 0.6.0: %q", rest)
		}
	}
}

func TestRead(t *testing.T) {
	for _, text := range []string{ // ^ stands for the flags of each command
		"wait",
		"mend it, then: tidemark ^ mirror resync vms/a",
		"`tidemark ^ dir remove 'vms/a b'`, or tidemark ^ status",
		"tidemark ^ scrub 'vms/a, or b' && tidemark ^ df # and more",
		"see (tidemark ^ mirror status vms/...). Then tidemark ^ df.",
		`tidemark ^ dir remove 'vms/it'\''s a tidemark job'`,
		"vms/my tidemark status is full",
	} {
		for _, flags := range []string{"", "--only-at 'the west' ", "--nats-url tls://west:4222 "} {
			rendered := strings.ReplaceAll(text, "^ ", flags)
			if got := Read(rendered); got.String() != rendered || completed(got) != text {
				t.Errorf("%q is read as %q", rendered, completed(got))
			}
		}
	}
}

func FuzzReadKeepsTheText(f *testing.F) {
	f.Add("see `tidemark --only-at 'a b' scrub 'x'\\''y'`, or tidemark df. \x00")
	f.Add("directory vms/a\x00\"b: see tidemark df")
	f.Fuzz(func(t *testing.T, rendered string) {
		if got := Read(rendered).String(); got != rendered {
			t.Errorf("%q becomes %q", rendered, got)
		}
	})
}

// A shell reads each word as it was meant.
func TestQuoted(t *testing.T) {
	for _, word := range []string{"vms/prod", "it's", "a b", "$HOME `id` \\ \"", "", "~", "ü*?"} {
		out, err := exec.Command("sh", "-c", "printf %s "+quoted(word)).Output()
		if err != nil || string(out) != word {
			t.Errorf("%q is read as %q: %v", word, out, err)
		}
	}
}
