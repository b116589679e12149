// Package receiver delivers one message by e-mail, to ntfy or to a chat, or calls a heartbeat. It shortens a message to
// the limit of its receiver, and reads the files that list receivers.
//
// Any part of a URL but its host may be a secret, so no name or error contains one. Private addresses are allowed, because
// only the administrator of the node's host can give a URL.
package receiver

import (
	"cmp"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"net/netip"
	"net/url"
	"regexp"
	"strconv"
	"strings"
	"unicode"
)

const (
	// BodyBytesMax is the length for which messages are written. A receiver with a lower limit shortens them.
	BodyBytesMax = 3500
	// secretBytesMin keeps a very short secret from hiding parts of ordinary words.
	secretBytesMin     = 4
	errorRunesMax      = 300
	passwordHashDigits = 3
)

// Message is plain text for a person.
type Message struct {
	Title string
	// Body has paragraphs with an empty line between them, the most important first. The last is the footer, which always
	// stays. A line that begins with two spaces is a command, which is never cut.
	Body   string
	Urgent bool
	// Test is set if a person has asked for the message.
	Test bool
}

// refusedError says that the server has refused the login of a URL. Servers ban a host that repeats it often.
type refusedError struct{ error }

// Refused marks an error as the refusal of a login.
func Refused(err error) error { return refusedError{err} }

// IsRefused reports whether an error is the refusal of a login.
func IsRefused(err error) bool { return errors.As(err, new(refusedError)) }

// Login identifies the login of a URL. It is zero if the URL has none.
type Login struct {
	// Account is a hash of the host and the user.
	Account string
	// Password is a hash that tells a corrected password from the wrong one, but is too short to confirm a guess.
	Password string
}

// Receiver is a parsed URL.
type Receiver struct {
	// ID is a hash of the URL without its login, so a new password makes no new receiver.
	ID string
	// Name has the kind and the host, such as "ntfy ntfy.example.org".
	Name  string
	Login Login
	// Send makes one attempt, which ends with ctx. A heartbeat ignores the message.
	Send func(context.Context, Message) error

	digest [sha256.Size]byte // of the whole URL
}

// Equal reports whether two receivers have the same name and URL, with its login.
func (r Receiver) Equal(other Receiver) bool {
	return r.ID == other.ID && r.Name == other.Name && r.digest == other.digest
}

// attempt sends a message. Without authorities, it trusts those of [x509.SystemCertPool].
type attempt func(ctx context.Context, m Message, authorities *x509.CertPool) error

// discordPath matches the path of a webhook as Discord shows it. With /slack after it, it is compatible with Slack.
var discordPath = regexp.MustCompile(`^/api(/v\d+)?/webhooks/\d+/[\w-]+/?$`)

// Parse parses a URL of --notify. Each mail address is a receiver, so that one that is refused does not silence the others.
func Parse(raw string) ([]Receiver, error) {
	u, err := parseURL(raw)
	if err != nil {
		return nil, err
	}
	kind, transport, _ := strings.Cut(u.Scheme, "+")
	if transport == "" && discordPath.MatchString(strings.TrimSuffix(u.Path, "/slack")) {
		kind = "discord"
		transport = u.Scheme
	}
	isChat := kind == "slack" || kind == "discord"
	switch {
	case u.Scheme == "smtp", u.Scheme == "smtps":
		return parseMail(u)
	case kind != "ntfy" && !isChat, transport != "https" && transport != "http":
		return nil, errors.New("the URL must begin with smtp://, smtps://, ntfy+https:// or slack+https://, or be a webhook of Discord")
	case transport == "http" && !isLoopback(u):
		return nil, fmt.Errorf("%s:// is not encrypted, and only for this host: use %[1]ss://", u.Scheme)
	}

	u.Scheme = transport
	if isChat {
		if discordPath.MatchString(u.Path) { // Discord takes messages in Slack's format at the subpath /slack
			u = u.JoinPath("slack")
		}
		return []Receiver{newReceiver(kind, u, "", endpoint{u}.slack)}, nil
	}
	u.Path = strings.TrimRight(u.Path, "/")
	if u.Path == "" {
		return nil, errors.New("the URL names no topic: write it like ntfy+https://ntfy.example.org/TOPIC")
	}
	return []Receiver{newReceiver(kind, u, "", endpoint{u}.ntfy)}, nil
}

// ParseHeartbeat parses a URL of --heartbeat. It may be plain HTTP, because a call tells nothing about the site's data.
func ParseHeartbeat(raw string) ([]Receiver, error) {
	u, err := parseURL(raw)
	if err != nil {
		return nil, err
	}
	if u.Scheme != "https" && u.Scheme != "http" {
		return nil, errors.New("the URL must begin with https:// or http://")
	}
	return []Receiver{newReceiver("heartbeat", u, "", endpoint{u}.ping)}, nil
}

// parseURL parses a URL that has a host. Its errors quote nothing of the URL.
func parseURL(raw string) (*url.URL, error) {
	u, err := url.Parse(unquote(raw))
	if err != nil || hasUnescapedPassword(u) {
		return nil, errors.New(
			"it is not a valid URL: in a password, write %25 for %, %2F for /, %3F for ?, %23 for #, and likewise for other symbols")
	}
	if u.Hostname() == "" {
		return nil, errors.New("it is not a URL of the form SCHEME://HOST, or @FILE")
	}
	if port, err := strconv.ParseUint(cmp.Or(u.Port(), "1"), 10, 16); err != nil || port == 0 {
		return nil, errors.New("the URL's port must be from 1 to 65535")
	}
	return u, nil
}

// hasUnescapedPassword reports whether a URL seems to have a password with an unescaped character, such as / or #. The
// parser ends the host at such a character, so a part of the password would be taken for the host or the port, and be
// shown in names and errors.
func hasUnescapedPassword(u *url.URL) bool {
	hasPortOrUser := u.Port() != "" || u.User != nil
	return u.Fragment != "" || (hasPortOrUser && strings.Contains(u.Path, "@"))
}

// unquote removes the quotes that a shell, a word processor or a mail program has put around a URL.
func unquote(raw string) string {
	raw = strings.TrimSpace(raw)
	for _, pair := range [][2]string{{`"`, `"`}, {"'", "'"}, {"`", "`"}, {"“", "”"}, {"„", "“"}, {"‘", "’"}, {"<", ">"}} {
		inner, opens := strings.CutPrefix(raw, pair[0])
		if inner, closes := strings.CutSuffix(inner, pair[1]); opens && closes {
			return strings.TrimSpace(inner)
		}
	}
	return raw
}

func isLoopback(u *url.URL) bool {
	address, _ := netip.ParseAddr(u.Hostname()) // a name gives the zero address
	return address.IsLoopback() || strings.EqualFold(u.Hostname(), "localhost")
}

func hash(text string) string {
	sum := sha256.Sum256([]byte(text))
	return hex.EncodeToString(sum[:4])
}

// newReceiver returns the receiver for a URL, which delivers each message by calling send. kind is the first word of
// its name, such as "ntfy". recipient is empty, except for a mail URL, where each address is a receiver of its own.
func newReceiver(kind string, u *url.URL, recipient string, send attempt) Receiver {
	own := *u
	if recipient != "" {
		own.RawQuery = "to=" + recipient
	}
	r := Receiver{Name: kind + " " + u.Host, digest: sha256.Sum256([]byte(u.String()))}
	r.ID = hash(r.Name + own.RequestURI())
	if u.User != nil {
		r.Login = Login{Account: hash(u.Host + " " + u.User.Username()), Password: hash(u.User.String())[:passwordHashDigits]}
	}
	r.Send = func(ctx context.Context, m Message) error {
		m.Title = OneLine(m.Title)
		err := send(ctx, m, nil)
		// If the certificate was rejected, nothing has been sent. Try again with the certificate authorities read afresh,
		// because the host may trust more of them than when this process started.
		if errors.As(err, new(*tls.CertificateVerificationError)) {
			err = send(ctx, m, currentAuthorities())
		}
		return explain(ctx, &own, err)
	}
	return r
}

// explain turns the error of an attempt to send to the URL u into a short line for a person, without the URL's secrets.
// A refused login remains recognizable by [IsRefused]. It returns nil for nil.
func explain(ctx context.Context, u *url.URL, err error) error {
	if err == nil {
		return nil
	}
	text := fmt.Sprintf("%.*s", errorRunesMax, OneLine(withoutSecrets(u, err.Error())))
	switch {
	case IsRefused(err):
		return Refused(errors.New(text))
	case ctx.Err() != nil:
		return errors.New("no answer in time")
	case errors.As(err, new(x509.UnknownAuthorityError)):
		text += "; add that authority to the certificates that this host trusts, which needs no restart"
	}
	return errors.New(text)
}

// withoutSecrets returns the text of an error with the path, query and password of the URL u masked. An error may
// contain those secrets because it quotes a server's answer, and a server may repeat what it has received.
func withoutSecrets(u *url.URL, text string) string {
	secrets := []string{u.EscapedPath(), u.RawQuery}
	if password, _ := u.User.Password(); password != "" {
		encode := base64.StdEncoding.EncodeToString
		plainLogin := "\x00" + u.User.Username() + "\x00" + password // as SMTP's AUTH PLAIN sends it
		secrets = append(secrets, encode([]byte(plainLogin)), encode([]byte(password)), password)
	}
	for _, secret := range secrets {
		if len(secret) >= secretBytesMin {
			text = strings.ReplaceAll(text, secret, "xxxxx")
		}
	}
	return text
}

// OneLine replaces line breaks and other control characters with spaces, and makes the text valid UTF-8.
func OneLine(text string) string {
	return strings.Map(func(r rune) rune {
		if unicode.In(r, unicode.Cc, unicode.Zl, unicode.Zp) {
			return ' '
		}
		return r
	}, text)
}
