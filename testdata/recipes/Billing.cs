// Reads the greeting once, like a connection string. Invalid options make each request fail.
using System.IO;
using System.Threading.Tasks;
using Microsoft.AspNetCore.Builder;
using Microsoft.Extensions.DependencyInjection;
using Microsoft.Extensions.Options;

var builder = WebApplication.CreateBuilder(args);
var greeting = builder.Configuration["GREETING"];
File.AppendAllText("seen", greeting + "\n");
builder.Services.AddOptions<Settings>().Bind(builder.Configuration).Validate(s => s.Greeting != "bad");

var app = builder.Build();
app.MapGet("/", () => greeting);
app.MapGet("/health", (IOptionsMonitor<Settings> options) => options.CurrentValue.Greeting);
app.MapGet("/setting/{key}", (string key) => builder.Configuration[key] ?? "");
app.MapGet("/slow/{**rest}", async (IOptionsMonitor<Settings> options) =>
{
    File.WriteAllText("begun", "");
    while (!File.Exists("finish")) await Task.Delay(50);
    return options.CurrentValue.Greeting;
});
app.Run();

class Settings
{
    public string Greeting { get; set; }
}
