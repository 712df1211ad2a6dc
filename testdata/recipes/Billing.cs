// Reads the greeting once, like a connection string. Invalid options make each request fail.
using System.IO;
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
app.Run();

class Settings
{
    public string Greeting { get; set; }
}
