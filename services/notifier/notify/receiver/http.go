package receiver

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"mime"
	"net/http"
	"net/url"
	"strings"

	"tidemark/internal/base/redact"
)

const responseBytesMax = 64 << 10

// endpoint is an http or https URL.
type endpoint struct{ url *url.URL }

// ntfy posts a message to a topic of the push service ntfy, shortened to that service's limit.
func (e endpoint) ntfy(ctx context.Context, m Message, authorities *x509.CertPool) error {
	m = ntfyLimit().fit(m)
	// ntfy decodes RFC 2047 in any header, so the title is encoded once, and must not look encoded before.
	title := mime.BEncoding.Encode("utf-8", withoutEncodedWords(m.Title))
	header := http.Header{"Content-Type": {"text/plain; charset=utf-8"}, "Title": {title}}
	if m.Urgent {
		header.Set("X-Priority", "high")
	}
	_, err := e.call(ctx, authorities, http.MethodPost, header, m.Body)
	return err
}

func withoutEncodedWords(title string) string { return strings.ReplaceAll(title, "=?", "= ?") }

// chatText returns a message as a code block for a chat such as Slack. Inside a code block, a chat applies no
// formatting and notifies no mentioned user. The characters that Slack treats specially are escaped, except for the &&
// between two commands. Slack does not need that escaped, and other chats would show the escapes as they are.
func chatText(m Message) string {
	escape := strings.NewReplacer(" && ", " && ", "&", "&amp;", "<", "&lt;", ">", "&gt;", "``", "`\u200b`\u200b")
	return "```\n" + escape.Replace(m.Title+"\n\n"+m.Body) + "\n```"
}

func (e endpoint) slack(ctx context.Context, m Message, authorities *x509.CertPool) error {
	text := chatText(chatLimit(e.url.Hostname()).fit(m))
	body, err := json.Marshal(map[string]string{"text": text})
	if err != nil {
		return err
	}
	_, err = e.call(ctx, authorities, http.MethodPost, http.Header{"Content-Type": {"application/json"}}, string(body))
	return err
}

func (e endpoint) ping(ctx context.Context, _ Message, authorities *x509.CertPool) error {
	answer, err := e.call(ctx, authorities, http.MethodGet, http.Header{}, "")
	if answer == "OK (not found)" { // Healthchecks says so with status 200
		return errors.New("the server knows no check with this URL")
	}
	return err
}

// call sends one HTTP request to the endpoint, and returns the body of the response. Any status but 2xx is an error. It
// follows no redirect, because a redirect to a login page would then count as success. If authorities is nil, the
// system's certificate authorities are trusted.
func (e endpoint) call(
	ctx context.Context, authorities *x509.CertPool, method string, header http.Header, body string,
) (answer string, err error) {
	request, err := http.NewRequestWithContext(ctx, method, e.url.String(), strings.NewReader(body))
	if err != nil {
		return "", redact.Error(err)
	}
	request.Header = header
	header.Set("User-Agent", "tidemark")
	if password, has := e.url.User.Password(); has {
		request.SetBasicAuth(e.url.User.Username(), password)
	} else if e.url.User != nil {
		header.Set("Authorization", "Bearer "+e.url.User.Username())
	}

	transport := &http.Transport{
		Proxy: http.ProxyFromEnvironment, DisableKeepAlives: true, MaxResponseHeaderBytes: responseBytesMax,
		TLSClientConfig: &tls.Config{RootCAs: authorities, MinVersion: tls.VersionTLS12}, ForceAttemptHTTP2: true,
	}
	defer transport.CloseIdleConnections() // also ends a handshake that hangs
	response, err := transport.RoundTrip(request)
	if err != nil {
		return "", err
	}
	defer func() { _ = response.Body.Close() }()
	if code := response.StatusCode; code < http.StatusOK || code >= http.StatusMultipleChoices {
		err = fmt.Errorf("the server answers %d %s", code, http.StatusText(code))
		if code == http.StatusUnauthorized && e.url.User != nil { // 403 is about a permission, or comes from a proxy
			err = Refused(err)
		}
		return "", err
	}
	text, _ := io.ReadAll(io.LimitReader(response.Body, responseBytesMax)) // the status has acknowledged the request
	return string(text), nil
}
