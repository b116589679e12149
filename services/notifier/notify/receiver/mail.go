package receiver

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/mail"
	"net/url"
	"os"
	"slices"
	"strings"
	"time"

	gomail "github.com/wneessen/go-mail"
	"github.com/wneessen/go-mail/smtp"
)

// mailbox is one recipient of an smtp or smtps URL.
type mailbox struct {
	url      *url.URL
	from, to *mail.Address
}

func parseMail(u *url.URL) (all []Receiver, _ error) {
	query, err := url.ParseQuery(strings.ReplaceAll(u.RawQuery, "+", "%2B")) // as in ops+east@example.org
	to, from := strings.Join(query["to"], ","), query.Get("from")
	delete(query, "to")
	delete(query, "from")
	if err != nil || to == "" || len(query) > 0 || len(u.Path) > 1 {
		return nil, errors.New("write the URL like smtp://USER:PASSWORD@HOST:PORT?to=ADDRESS&from=ADDRESS; only the host and to= are required")
	}
	if u.Scheme == "smtp" && u.Port() == "465" {
		return nil, errors.New("port 465 begins with TLS: write smtps://")
	}
	recipients, err := mail.ParseAddressList(to)
	if err != nil || len(recipients) == 0 {
		return nil, errors.New("to= takes addresses such as ops@example.org, with commas between them")
	}
	if from == "" && strings.Contains(u.User.Username(), "@") {
		from = u.User.Username()
	}
	sender, err := mail.ParseAddress(cmp.Or(from, recipients[0].Address))
	if err != nil {
		return nil, errors.New("from= takes an address such as tidemark@example.org")
	}
	for _, recipient := range recipients {
		own := *u
		own.RawQuery = "to=" + recipient.Address // for its ID
		all = append(all, newReceiver(u.Scheme, &own, mailbox{u, sender, recipient}.send))
	}
	return all, nil
}

func (m mailbox) send(ctx context.Context, text Message) error {
	ctx, cancel := context.WithCancel(ctx) // closes the connection
	defer cancel()
	message := gomail.NewMsg(gomail.WithNoDefaultUserAgent())
	message.FromMailAddress(m.from)
	message.ToMailAddress(m.to)
	message.Subject(withoutEncodedWords(text.Title))
	message.SetGenHeader("Auto-Submitted", "auto-generated")
	message.SetBodyString(gomail.TypeTextPlain, text.Body)
	client, err := gomail.NewClient(m.url.Hostname(), m.options(ctx)...)
	if err != nil {
		return err
	}
	if err := client.DialAndSendWithContext(ctx, message); !message.IsDelivered() { // a later error must not repeat it
		return err
	}
	return nil
}

// options lets a password leave this host only over TLS with a valid certificate. Without a login, smtp:// encrypts if it
// can, as mail servers do among themselves: most relays have a certificate that they have signed themselves.
func (m mailbox) options(ctx context.Context) []gomail.Option {
	host, implicit, hasLogin := m.url.Hostname(), m.url.Scheme == "smtps", m.url.User != nil
	config := &tls.Config{ServerName: host, MinVersion: tls.VersionTLS12, InsecureSkipVerify: !implicit && !hasLogin}
	port, policy, dial := "25", gomail.TLSOpportunistic, new(net.Dialer).DialContext
	switch {
	case implicit:
		port, policy, dial = "465", gomail.NoTLS, (&tls.Dialer{Config: config}).DialContext
	case hasLogin && isLoopback(m.url):
		port = "587"
	case hasLogin:
		port, policy = "587", gomail.TLSMandatory
	}
	options := []gomail.Option{
		gomail.WithTLSConfig(config), gomail.WithTLSPolicy(policy), gomail.WithTimeout(time.Hour), // ctx has the time limit
		gomail.WithDialContextFunc(func(_ context.Context, network, _ string) (net.Conn, error) {
			conn, err := dial(ctx, network, net.JoinHostPort(host, cmp.Or(m.url.Port(), port)))
			if err == nil {
				context.AfterFunc(ctx, func() { _ = conn.Close() }) // the library leaves it open after some errors
			}
			return conn, err
		}),
	}
	if name, err := os.Hostname(); err == nil && !strings.Contains(name, ".") { // many relays refuse a name without a domain
		options = append(options, gomail.WithHELO(name+"."+m.from.Address[strings.LastIndex(m.from.Address, "@")+1:]))
	}
	if hasLogin {
		options = append(options, gomail.WithSMTPAuthCustom(&login{url: m.url}))
	}
	return options
}

// login uses PLAIN, or LOGIN at a server that offers only that.
type login struct {
	smtp.Auth
	url *url.URL
}

// Start implements [smtp.Auth].
func (l *login) Start(server *smtp.ServerInfo) (string, []byte, error) {
	password, _ := l.url.User.Password()
	l.Auth = smtp.LoginAuth(l.url.User.Username(), password, server.Name, isLoopback(l.url))
	if slices.Contains(server.Auth, "PLAIN") {
		l.Auth = smtp.PlainAuth("", l.url.User.Username(), password, server.Name, isLoopback(l.url))
	}
	return l.Auth.Start(server)
}
