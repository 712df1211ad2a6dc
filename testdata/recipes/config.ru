greeting = ENV.fetch("GREETING")
File.write("seen", "#{greeting}\n", mode: "a")
raise "invalid GREETING" if greeting == "bad"

run(lambda do |request|
  if request["PATH_INFO"].start_with?("/slow")
    File.write("begun", "")
    sleep 0.05 until File.exist?("finish")
  end
  [200, {}, [greeting]]
end)
