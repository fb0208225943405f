secondHost: ""
