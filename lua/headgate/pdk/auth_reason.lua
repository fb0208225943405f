--- Return the failure reason for the status with which an authentication check refuses a request.
return function(status)
    if status >= 500 then
        return "auth-unavailable"
    elseif status == 413 then -- some checks read the request body
        return "body-too-large"
    elseif status == 429 then
        return "rate-limited"
    elseif status == 400 or status == 401 then
        return "unauthenticated"
    end
    return "forbidden"
end
