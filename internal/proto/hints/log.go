package hints

import (
	"context"
	"log/slog"

	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/redact"
)

// LogAt returns a logger that names a site in the commands which its errors and other attributes quote, because the shell
// of the log's reader may have another site selected. An address would not do without that site's key. site returns the
// zero Place while the site is not known.
func LogAt(log *slog.Logger, site func() Place) *slog.Logger {
	return slog.New(siteHandler{log.Handler(), site})
}

type siteHandler struct {
	slog.Handler
	site func() Place
}

func (h siteHandler) Handle(ctx context.Context, r slog.Record) error {
	completed := slog.NewRecord(r.Time, r.Level, r.Message, r.PC)
	for a := range r.Attrs {
		completed.AddAttrs(h.complete(a))
	}
	return h.Handler.Handle(ctx, completed)
}

func (h siteHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return siteHandler{h.Handler.WithAttrs(lists.Map(attrs, h.complete)), h.site}
}

func (h siteHandler) WithGroup(name string) slog.Handler {
	return siteHandler{h.Handler.WithGroup(name), h.site}
}

func (h siteHandler) complete(a slog.Attr) slog.Attr {
	switch value := a.Value.Any().(type) {
	case error, prose.Text, prose.Texter:
		return slog.String(a.Key, Redirect(prose.Of(value), func(s Step) string {
			here := h.site()
			if s.At != (Place{}) && s.At != (Place{URL: redact.URL(here.URL)}) {
				return ""
			}
			return Place{Site: here.Site}.Flags()
		}))
	}
	return a
}
