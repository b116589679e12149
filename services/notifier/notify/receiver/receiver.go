// Package receiver delivers one message by e-mail, to ntfy or to a Slack-compatible webhook, or calls a heartbeat.
//
// Any part of a URL but its host may be a secret, so no name or error contains one. Private addresses are allowed, because
// only the administrator of the node's host can give a URL.
package receiver

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"net/netip"
	"net/url"
	"strconv"
	"strings"
	"unicode"
)

const (
	// BodyBytesMax keeps a message below the 4,096 bytes from which ntfy makes an attachment, and Slack's 4,000 characters.
	BodyBytesMax = 3500
	// secretBytesMin keeps a very short secret from hiding parts of ordinary words.
	secretBytesMin = 4
	errorRunesMax  = 300
)

// Message is plain text for a person.
type Message struct {
	Title, Body string
	Urgent      bool
}

// Receiver is a parsed URL.
type Receiver struct {
	// ID is a hash of the URL without its login, so a new password makes no new receiver.
	ID string
	// Name has the kind and the host, such as "ntfy ntfy.example.org".
	Name string
	// Send makes one attempt, which ends with ctx. A heartbeat ignores the message.
	Send func(context.Context, Message) error
}

// Parse parses a URL of --notify. Each mail address is a receiver, so that one that is refused does not silence the others.
func Parse(raw string) ([]Receiver, error) {
	u, err := parseURL(raw)
	if err != nil {
		return nil, err
	}
	kind, transport, _ := strings.Cut(u.Scheme, "+")
	switch {
	case u.Scheme == "smtp", u.Scheme == "smtps":
		return parseMail(u)
	case kind != "ntfy" && kind != "slack", transport != "https" && transport != "http":
		return nil, errors.New("the URL must begin with smtp://, smtps://, ntfy+https:// or slack+https://")
	case transport == "http" && !isLoopback(u):
		return nil, fmt.Errorf("%s:// is not encrypted, and only for this host: use %[1]ss://", u.Scheme)
	}
	u.Scheme = transport
	if kind == "slack" {
		return []Receiver{newReceiver(kind, u, endpoint{u}.slack)}, nil
	}
	if u.Path = strings.TrimRight(u.Path, "/"); u.Path == "" {
		return nil, errors.New("the URL names no topic: write it like ntfy+https://ntfy.example.org/TOPIC")
	}
	return []Receiver{newReceiver(kind, u, endpoint{u}.ntfy)}, nil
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
	return []Receiver{newReceiver("heartbeat", u, endpoint{u}.ping)}, nil
}

func parseURL(raw string) (*url.URL, error) {
	u, err := url.Parse(strings.TrimSpace(raw))
	// An unescaped character ends the host early, and part of the password would then be shown as a host or a port.
	if err != nil || u.Fragment != "" || (u.Port() != "" || u.User != nil) && strings.Contains(u.Path, "@") {
		return nil, errors.New("it is not a valid URL: in a password, write %25 for %, %2F for /, %3F for ?, %23 for #, and likewise for other symbols")
	}
	if u.Hostname() == "" {
		return nil, errors.New("it is not a URL of the form SCHEME://HOST, or @FILE")
	}
	if port, err := strconv.ParseUint(cmp.Or(u.Port(), "1"), 10, 16); err != nil || port == 0 {
		return nil, errors.New("the URL's port must be from 1 to 65535")
	}
	return u, nil
}

func isLoopback(u *url.URL) bool {
	address, _ := netip.ParseAddr(u.Hostname()) // a name gives the zero address
	return address.IsLoopback() || strings.EqualFold(u.Hostname(), "localhost")
}

func newReceiver(kind string, u *url.URL, send func(context.Context, Message) error) Receiver {
	name := kind + " " + u.Host
	sum := sha256.Sum256([]byte(name + u.RequestURI()))
	return Receiver{ID: hex.EncodeToString(sum[:4]), Name: name, Send: func(ctx context.Context, m Message) error {
		m.Title = OneLine(m.Title)
		switch err := send(ctx, m); {
		case err == nil:
			return nil
		case ctx.Err() != nil:
			return errors.New("no answer in time")
		default:
			return fmt.Errorf("%.*s", errorRunesMax, OneLine(withoutSecrets(u, err.Error())))
		}
	}}
}

// withoutSecrets cleans an error, which may quote a server that repeats what it got.
func withoutSecrets(u *url.URL, text string) string {
	secrets := []string{u.EscapedPath(), u.RawQuery}
	if password, _ := u.User.Password(); password != "" {
		encode := base64.StdEncoding.EncodeToString
		secrets = append(secrets, encode([]byte("\x00"+u.User.Username()+"\x00"+password)), encode([]byte(password)), password)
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
