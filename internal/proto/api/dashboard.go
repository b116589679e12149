package api

// Dashboard asks which node serves the dashboard. Nothing -> DashboardAddress
const Dashboard = "tidemark.api.dashboard"

// DashboardPlace is where the dashboard is served.
type DashboardPlace struct {
	Node string `json:"node"`
	URL  string `json:"url"` // empty: that process serves no HTTP
}
