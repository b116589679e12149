// Package dashboard serves the page that shows an operator the health of the site: whether everything is safe, what is
// not, since when, and what to do. It runs next to the notifier and only reads.
//
//	policy, hosts ─► overview ─► Snapshot ─┐
//	LIFECYCLE ─────────────────────────────┼─► State ─► Page ─► html/template ─► GET /
//	INSTANCES: silent instances ───────────┘     │                            └─► GET /dashboard/stream
//	                                             └ recent lags                    (server-sent events)
//
// State is a fold, and Page is a function of the state, a query and the time. Neither reads a clock or sends requests.
// The server renders everything. The script only replaces parts of the page with newer ones, so the page is complete
// without it.
//
// # Bounds
//
//   - The site is polled every two seconds, or less often if a poll is slow. Polling takes at most a twentieth of the
//     time, and far less while no browser shows the page. A page is built from the last poll, so it is served at once,
//     and shows the age of its data.
//   - A page shows a bounded number of rows, with a filter and pagination for the rest. Ten minutes of lag samples take
//     480 bytes for each directory.
//   - At most streamsMax browsers receive updates at a time. Others get a static page.
//
// # When a step fails
//
//   - Policy, a host or NATS does not reply: the page shows the last data, with its age and the error, until the next
//     reply.
//   - The notifier dies: browsers show since when they have had no update, and reconnect by themselves.
//   - A name is hostile: html/template escapes it, and the content security policy allows only scripts and files from
//     this server.
package dashboard
