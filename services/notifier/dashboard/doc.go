// Package dashboard serves the pages that show an operator the health of the site: whether everything is safe, what is
// not, since when, and what to do. It runs next to the notifier and changes nothing at the site.
//
//	policy, hosts ─► overview.Survey ─┐           ┌─► Page ──────────► GET /
//	hosts ─────────► overview.Usage ──┼─► State ──┼─► DirectoryPage ─► GET /directory?name=POOL/DIR
//	a directory's host ─► details ────┤           └─► either ────────► GET /dashboard/stream
//	peers, through policy ────────────┤                                (server-sent events)
//	the monitor ───► trend.Day ───────┤
//	LIFECYCLE ────────────────────────┘
//
// State is a fold, and a page is a function of the state, a query and the time. Neither reads a clock or sends requests.
// The server renders everything. The script only replaces parts of a page with newer ones, so the page is complete
// without it. What needs attention is [overview.Survey.Warnings] and nothing else. Their causes, and what would be
// lost, come from the same functions as in `status`.
//
// # Bounds
//
//   - The site is polled every two seconds, or less often if it is large. Polling takes at most about a twentieth of the
//     time, and far less while no browser shows a page. A page is built from the last poll, so it is served at once, and
//     shows the age of its data. Space is measured much more rarely.
//   - Only a directory's page causes requests of its own. They are cached for detailsMax directories and shared by all
//     browsers, and detailsWorkers send them with pauses, however many pages are loaded.
//   - A page shows a bounded number of rows. Directories have a filter and pagination, and other lists name the command
//     that shows the rest. Ten minutes of lag samples take 480 bytes for each directory.
//   - The graphs cost no request. Their samples take at most [trend.BytesMax], in memory and in trendsFile.
//   - At most streamsMax browsers receive updates at a time. Others get a static page.
//
// # When a step fails
//
//   - Policy, a host or NATS does not reply: a page shows the last data, with its age and the error, until the next
//     reply. Nothing is marked as good meanwhile.
//   - The notifier dies: browsers show since when they have had no update, and reconnect by themselves.
//   - A peer does not reply: its side of a pool shows what the directories here know of it, or else its last list, in
//     the past tense.
//   - trendsFile cannot be read or written: the graphs start empty, or stay in memory.
//   - A name is hostile: html/template escapes it, a link has it only in its query, and the content security policy allows
//     only scripts and files from this server.
package dashboard
