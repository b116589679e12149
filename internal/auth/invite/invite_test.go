package invite

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"math/big"
	"reflect"
	"regexp"
	"strings"
	"testing"

	"tidemark/internal/auth/keys"
	"tidemark/internal/base/fault"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func example() Token {
	private := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	template := &x509.Certificate{SerialNumber: big.NewInt(1)}
	der := must(x509.CreateCertificate(rand.Reader, template, template, private.Public(), private))
	return Token{
		Site: "east", UUID: "0f3a", Role: "gateway", Name: "gateway-1", URLs: []string{"tls://127.0.0.1:4222", "tls://[::1]:4222"},
		Authority: string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})), Seed: Secret(must(must(keys.New()).Seed())),
	}
}

func TestTokenSurvivesPastingAndSaving(t *testing.T) {
	want := example()
	line := must(want.Encode())
	wrapped := func(with string) string { return regexp.MustCompile(`.{11}`).ReplaceAllString(line, "${0}"+with) }
	for how, text := range map[string]string{
		"as printed":     line + "\n",
		"BOM and CRLF":   "\ufeff" + line + " \r\n\r\n",
		"UTF-16":         "\xff\xfe" + regexp.MustCompile(`(?s).`).ReplaceAllString(line+"\r\n", "${0}\x00"),
		"quoted":         "“" + line + "”",
		"a variable":     "TOKEN='" + line + "'",
		"wrapped":        wrapped("\r\n   "),
		"continued":      wrapped("\\\n"),
		"quoted in mail": wrapped("\n> "),
		"with messages":  "invited gateway-1. Next:\n" + line + "\nadd it as a context.\n",
		"--json":         `{"name": "gateway-1", "token": "` + line + `"}`,
	} {
		if got, err := Parse(text); err != nil || !reflect.DeepEqual(got, want) || !Is(text) {
			t.Errorf("%s: %v, %v", how, got, err)
		}
	}
}

func TestRefusalNamesTheCauseAndNoSecret(t *testing.T) {
	good := example()
	line := must(good.Encode())
	changed := func(change func(*Token)) string {
		bad := good
		change(&bad)
		if _, err := bad.Encode(); err == nil {
			t.Errorf("%v is encoded", bad)
		}
		return seal(must(json.Marshal(bad)))
	}
	for text, want := range map[string]string{
		" \n":                                "empty",
		string(good.Seed):                    "not an access token",
		"tidemark1.e30":                      "peer token",
		line + "\n" + line:                   "several",
		strings.Replace(line, "1.", "2.", 1): "upgrade",
		line[:len(line)-1]:                   "end of the access token",
		line[:100]:                           "end of the access token",
		line[:100] + line[104:]:              "damaged",
		line + strings.Repeat(" ", 128<<10):  "longer than",
		seal([]byte("[]")):                   "cannot be read",
		changed(func(t *Token) { t.Site = "../x" }):                              "its site",
		changed(func(t *Token) { t.URLs = nil }):                                 "addresses",
		changed(func(t *Token) { t.URLs = []string{"nats://u:p@127.0.0.1"} }):    "an address",
		changed(func(t *Token) { t.Authority = "x" }):                            "no certificate",
		changed(func(t *Token) { t.Authority += "-----BEGIN PRIVATE KEY-----" }): "private key",
		changed(func(t *Token) { t.Seed = t.Seed[1:] }):                          "its key",
	} {
		_, err := Parse(text)
		if fault.CodeOf(err) != fault.Usage || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), string(good.Seed[1:])) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
	if shown := fmt.Sprintf("%v %+v %#v", good, good, good); strings.Contains(shown, string(good.Seed)) {
		t.Error("formatting shows the seed")
	}
}

func TestUnknownFieldsAreSkipped(t *testing.T) {
	content := must(json.Marshal(example()))
	if _, err := Parse(seal(append([]byte(`{"later":1,`), content[1:]...))); err != nil {
		t.Error(err)
	}
}

func FuzzParse(f *testing.F) {
	f.Add([]byte(must(example().Encode())))
	f.Add(must(json.Marshal(example())))
	f.Fuzz(func(t *testing.T, data []byte) {
		for _, text := range []string{string(data), seal(data)} { // the second passes the checksum
			token, err := Parse(text)
			if err != nil {
				continue
			}
			line, err := token.Encode()
			if err != nil {
				continue // escaping can make it too long
			}
			if again, err := Parse(line); err != nil || !reflect.DeepEqual(again, token) {
				t.Errorf("%v became %v, %v", token, again, err)
			}
		}
	})
}

func TestTokenInPlaceOfAKeyIsNamed(t *testing.T) {
	line := must(example().Encode())
	_, err := keys.Parse([]byte(line + "\n"))
	if err == nil || !strings.Contains(err.Error(), "context add") || strings.Contains(err.Error(), line[20:40]) {
		t.Errorf("a token as a key: %v", err)
	}
}
