apiVersion: 1
providers:
  - name: brew
    type: file
    # Edit brew.json to change the dashboard. Changes made in Grafana are not saved.
    allowUiUpdates: false
    options:
      path: /etc/brew/grafana
