package receiver

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/mail"
	"net/netip"
	"net/textproto"
	"net/url"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	gomail "github.com/wneessen/go-mail"
	"github.com/wneessen/go-mail/smtp"
)

// mailbox is one recipient of an smtp or smtps URL.
type mailbox struct {
	url      *url.URL
	from, to *mail.Address
}

// parseMail returns a receiver for each recipient of an smtp or smtps URL.
func parseMail(u *url.URL) (all []Receiver, _ error) {
	// A plus is part of an address, as in ops+east@example.org. Outlook puts semicolons between addresses.
	query, err := url.ParseQuery(strings.NewReplacer("+", "%2B", ";", ",").Replace(u.RawQuery))
	to := strings.Join(query["to"], ",")
	from := query.Get("from")
	delete(query, "to")
	delete(query, "from")
	hasMore := len(query) > 0 || len(u.Path) > 1 // other parameters, or a path
	if err != nil || to == "" || hasMore {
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
		box := mailbox{url: u, from: sender, to: recipient}
		all = append(all, newReceiver(u.Scheme, u, recipient.Address, box.send))
	}
	return all, nil
}

// send makes one attempt to send a message by e-mail. Unlike the other kinds of receivers, it does not shorten the
// message, because mail servers accept megabytes. If authorities is nil, the system's certificate authorities are
// trusted.
func (m mailbox) send(ctx context.Context, text Message, authorities *x509.CertPool) error {
	ctx, cancel := context.WithCancel(ctx) // closes the connection
	defer cancel()
	message := gomail.NewMsg(gomail.WithNoDefaultUserAgent())
	message.FromMailAddress(m.from)
	message.ToMailAddress(m.to)
	message.Subject(withoutEncodedWords(text.Title))
	message.SetGenHeader("Auto-Submitted", "auto-generated")
	message.SetBodyString(gomail.TypeTextPlain, text.Body)

	auth := &login{url: m.url}
	client, err := gomail.NewClient(m.url.Hostname(), m.options(ctx, auth, authorities)...)
	if err != nil {
		return err
	}
	session, err := client.DialToSMTPClientWithContext(ctx)
	if auth.isRefusedBy(err) {
		return Refused(err)
	}
	if err != nil {
		return err
	}
	defer func() { _ = client.CloseWithSMTPClient(session) }()
	err = client.SendWithSMTPClient(session, message)
	if !message.IsDelivered() { // an error after the delivery must not make the caller repeat it
		return err
	}
	return nil
}

// checksCertificate reports whether the mail server's TLS certificate must be valid. It must for smtps://, and whenever
// a password would leave this host. In the other cases, smtp:// is allowed to send plain text, so it encrypts if it can
// without checking the certificate, as mail servers do among themselves. A check would usually fail there: most relays
// have a self-signed certificate, and no relay has a certificate for 127.0.0.1.
func (m mailbox) checksCertificate() bool {
	return m.url.Scheme == "smtps" || (m.url.User != nil && !isLoopback(m.url))
}

// options returns the options of the mail client. The default port and the use of TLS depend on the scheme and the login.
func (m mailbox) options(ctx context.Context, auth smtp.Auth, authorities *x509.CertPool) []gomail.Option {
	host := m.url.Hostname()
	implicit := m.url.Scheme == "smtps"
	hasLogin := m.url.User != nil
	config := &tls.Config{ServerName: host, MinVersion: tls.VersionTLS12, RootCAs: authorities, InsecureSkipVerify: !m.checksCertificate()}
	port := "25"
	policy := gomail.TLSOpportunistic
	dial := new(net.Dialer).DialContext
	switch {
	case implicit:
		port = "465"
		policy = gomail.NoTLS // no STARTTLS, because the dialer has set up TLS already
		dial = (&tls.Dialer{Config: config}).DialContext
	case hasLogin && isLoopback(m.url):
		port = "587"
		dial = (&net.Dialer{Control: onlyLoopback}).DialContext
	case hasLogin:
		port = "587"
		policy = gomail.TLSMandatory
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
		domain := m.from.Address[strings.LastIndex(m.from.Address, "@")+1:]
		options = append(options, gomail.WithHELO(name+"."+domain))
	}
	if hasLogin {
		options = append(options, gomail.WithSMTPAuthCustom(auth))
	}
	return options
}

// onlyLoopback is a [net.Dialer.Control] that refuses any address outside this host. A password for a mail server at
// localhost may be sent without verified TLS, so it must not go elsewhere if a resolver gives another address for that
// name.
func onlyLoopback(_, address string, _ syscall.RawConn) error {
	if to, err := netip.ParseAddrPort(address); err != nil || !to.Addr().IsLoopback() {
		return fmt.Errorf("%s is not on this host: write 127.0.0.1", address)
	}
	return nil
}

// login uses PLAIN, or LOGIN at a server that offers only that.
type login struct {
	smtp.Auth
	url *url.URL
}

// isRefusedBy reports whether err, from connecting to a mail server, is a permanent refusal of the login: an SMTP code
// of 500 or more, such as 535, after authentication has begun. A code from 400 to 499 only means that the server could
// not check the login.
func (l *login) isRefusedBy(err error) bool {
	const permanent = 500
	answer, answered := errors.AsType[*textproto.Error](err)
	return l.Auth != nil && answered && answer.Code >= permanent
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
