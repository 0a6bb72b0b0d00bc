agent:
  pauseMonitors: true
